// The names and bodies that the samples and the fixtures share.

import { hash } from 'node:crypto'
import { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { hashOf, packBlocks } from '../../../../agent/upgrade/files/blocks.ts'
import { record } from '../../../../core/base/loose-json.ts'
import { goodBodies } from '../good-bodies.ts'

export const uiDomain = 'ui.example.lan'
export const registry = '127.0.0.1:5000'
export const floatingAddress = '10.99.0.200'
export const inStack = { 'com.docker.stack.namespace': 'app' }

/** A secret or a config. */
export const file = { Name: 'app_spare', Labels: inStack, Data: 'YQ==' }

/** The only service that runs. No sample changes it. */
export const webService = {
  Name: 'app_web',
  Labels: { ...inStack, 'skep.host': 'app.example.lan:8080', 'skep.host.log': 'true' },
  TaskTemplate: {
    ContainerSpec: {
      Image: 'shell:1',
      Command: ['sh', '-c', 'echo line | tee /data/file; exec httpd -f -p 8080'],
      Mounts: [{ Type: 'volume', Source: 'app_data', Target: '/data' }],
      StopSignal: 'SIGKILL',
    },
    Networks: [{ Target: 'app_net' }],
  },
  UpdateConfig: { Monitor: 1e6 },
}

const service = record(goodBodies['POST /services/create'])
/** No node matches, so that a wrong number of replicas starts no containers. */
const Placement = { Constraints: ['node.role==worker'], MaxReplicas: 2 }

/** A service that sets many fields. */
export const spareService = {
  ...service,
  Name: 'app_spare',
  Labels: {
    ...inStack,
    'skep.depends-on': 'app_web',
    'skep.backup.schedule': '0 3 1 1 *',
    'skep.backup.keep': '7d',
    'skep.ingress.idle-timeout': '1m',
  },
  TaskTemplate: {
    ...record(service['TaskTemplate']),
    Placement,
    Networks: [{ Target: 'app_net', Aliases: ['alias'] }],
  },
}

export const deployment = {
  Services: [
    {
      Spec: {
        Name: 'app_deployed',
        Labels: inStack,
        TaskTemplate: { ContainerSpec: { Image: 'shell:1' }, Placement },
        Mode: { Replicated: { Replicas: 0 } },
      },
      RegistryAuth: '',
    },
  ],
  Networks: [{ Name: 'app_default', Driver: 'overlay', Labels: inStack }],
  Files: [{ Kind: 'config', ID: '$config', Name: file.Name, Labels: inStack }],
  Prune: false,
  Spared: ['app_web'],
  Machine: 'laptop',
  Directory: '/home/ada/app',
  NameImplied: false,
  Warnings: ['A warning.'],
  RollbackOnFailure: false,
  Timeout: 6e10,
}

/** A repository that refuses connections. */
export const source = {
  URL: 'http://127.0.0.1:1/app.git',
  Ref: 'main',
  Files: ['compose.yaml'],
  Env: { A: 'b' },
  AuthSecret: '',
  Interval: 4e12,
  Revision: 'a'.repeat(40),
  RefName: 'refs/heads/main',
  Grants: ['port:81/tcp'],
}

const block = Buffer.from('This file is not an agent, so no upgrade can start.')

export const upload = {
  sha256: hash('sha256', block),
  index: { Size: block.length, Hashes: hashOf(block).toString('base64') },
  blocks: await buffer(packBlocks(Readable.from([block]))),
}
