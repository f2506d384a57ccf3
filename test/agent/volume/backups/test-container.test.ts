// Tests the request that creates the container of a test restore.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { cloneRequest } from '../../../../agent/volume/backups/test-container.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

t.test("a test container can reach neither the task's data nor the host", async (t) => {
  const root = scratchDirectory(t)
  const at = (name: string): string => join(root, name)
  for (const name of ['pinned', 'uploads', 'config']) mkdirSync(at(name))
  writeFileSync(at('secret'), '')
  const bind = (Source: string, Target: string, ReadOnly = false) => ({
    Type: 'bind',
    Source,
    Target,
    ReadOnly,
  })
  const DriverConfig = { Name: 'local', Options: { device: '/srv/live', o: 'bind' } }
  const original = {
    Image: 'sha256:1',
    Config: { Env: ['A=1'], Labels: { 'skep.node': 'n' }, ExposedPorts: { '80/tcp': {} } },
    HostConfig: {
      NetworkMode: 'host',
      PidMode: 'host',
      Privileged: true,
      Devices: [{ PathOnHost: '/dev/sda' }],
      PortBindings: { '80/tcp': [{ HostPort: '80' }] },
      Mounts: [
        { Type: 'volume', Source: 'data', Target: '/data', VolumeOptions: { DriverConfig } },
        { Type: 'volume', Source: 'other', Target: '/other' },
        bind(at('pinned'), '/pinned'),
        bind(at('uploads'), '/uploads'),
        bind(root, '/parent', true),
        bind(at('config'), '/config', true),
        bind(at('secret'), '/secret'),
        bind('/dev/null', '/device', true),
      ],
    },
  }
  const restored = new Map([
    ['data', 'data_restoring'],
    [at('pinned'), at('pinned_restoring')],
  ])
  t.strictSame(JSON.parse(JSON.stringify(await cloneRequest(original, restored, ['/data/db']))), {
    Image: 'sha256:1',
    Env: ['A=1'],
    HostConfig: {
      NetworkMode: 'none',
      LogConfig: { Type: 'json-file' },
      Mounts: [
        {
          Type: 'volume',
          Source: 'data_restoring',
          Target: '/data',
          VolumeOptions: { NoCopy: true },
        },
        { Type: 'volume', Target: '/other' },
        bind(at('pinned_restoring'), '/pinned'),
        { Type: 'volume', Target: '/uploads' },
        { Type: 'volume', Target: '/parent' },
        bind(at('config'), '/config', true),
        bind(at('secret'), '/secret', true),
        {
          Type: 'volume',
          Source: 'data_restoring',
          Target: '/data/db',
          VolumeOptions: { NoCopy: true, Subpath: 'db' },
        },
      ],
    },
  })
})
