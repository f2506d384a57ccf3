// Tries every label of the table in every place that takes labels, through the API and in Compose
// files. A label must take effect, or cause a message that names the right label and the right place.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { present } from '../../../core/base/assert.ts'
import { findStackProblems, trialService } from '../../../core/compose/check.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import { stackFiles, stackNetworks } from '../../../core/compose/stack.ts'
import { unsentLabelWarnings } from '../../../core/compose/unsent-labels.ts'
import { movedFamilyOf } from '../../../core/object/label-families.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { type LabelPlace, labelsWhere, labelTable } from '../../../core/spec/label-table.ts'
import { labelsOfVolume } from '../../../core/spec/lifted-labels.ts'
import { parseNetworkSpec } from '../../../core/spec/network-json.ts'
import { effectiveLabels } from '../../../core/spec/protections.ts'
import { parseSecretSpec } from '../../../core/spec/secret-json.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { planDeployment } from '../../../core/stack/deployment.ts'
import { stackStateOf } from '../../../core/stack/state.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { type Json, learnLevel, startCluster } from './api.ts'
import { startUpstream } from './upstream.ts'

interface Sample {
  readonly value: string
  /** The service labels that the label requires. */
  readonly beside?: Labels
  readonly isJob?: true
  readonly network?: string
  /** True if the cluster acts on the label instead of storing it. */
  readonly isConsumed?: true
}

const onHost = (value: string): Sample => ({ value, beside: { 'skep.host': 'a.lan:80' } })
const copied = (value: string): Sample => ({ value, beside: { 'skep.volume.copies': '2' } })

/** A valid value for each label that users set. */
const samples: Readonly<Record<string, Sample | string>> = {
  'skep.schedule': { value: '@daily', isJob: true },
  'skep.devices': '/dev/null',
  'skep.privileged': 'true',
  'skep.rebalance': 'true',
  'skep.address': { value: '10.77.0.9', network: 'fixed' },
  'skep.on-disconnect': 'stop',
  'skep.dns': 'all',
  'skep.links': 'db:database',
  'skep.domainname': 'example.org',
  'skep.health': 'enforce',
  'skep.restart': 'interrupted',
  'skep.pull': 'never',
  'skep.docker-socket': 'engine',
  'skep.await-swarm': { value: 'false', isConsumed: true },
  'skep.ports': '127.0.0.1:8080:80/tcp',
  'skep.depends-on': 'db',
  'skep.device-cgroup-rules': 'c 189:* rwm',
  'skep.cdi-devices': 'gpu=all',
  'skep.network-of': { value: 'db', network: 'none' },
  'skep.namespaces': 'pid:host',
  'skep.update': 'tag',
  'skep.update.schedule': { value: '@daily', beside: { 'skep.update': 'tag' } },
  'skep.volume.shared': 'true',
  'skep.volume.pin': 'false',
  'skep.volume.copies': '2',
  'skep.volume.interval': copied('5m'),
  'skep.volume.failover': copied('5m'),
  'skep.volume.pause': copied('2s'),
  'skep.backup.schedule': '@daily',
  'skep.backup.target': 'offsite',
  'skep.backup.keep': '7d',
  'skep.backup.command': 'pg_dumpall',
  'skep.backup.verify': { value: '@weekly', beside: { 'skep.backup.schedule': '@daily' } },
  'skep.host': 'a.lan:80',
  'skep.host.https': onHost('local'),
  'skep.host.http': onHost('serve'),
  'skep.host.strip': onHost('true'),
  'skep.host.protocol': onHost('h2c'),
  'skep.host.nodes': onHost('node.labels.site==berlin'),
  'skep.host.auth': onHost('secret:users'),
  'skep.host.allow': onHost('10.0.0.0/8'),
  'skep.host.forward-auth': onHost('http://auth:4180/check'),
  'skep.host.request-headers': onHost('X-Team: a'),
  'skep.host.response-headers': onHost('X-Team: a'),
  'skep.host.hsts': onHost('true'),
  'skep.host.sticky': onHost('true'),
  'skep.host.log': onHost('true'),
  'skep.host.compress': onHost('true'),
  'skep.node-env': 'SHOP=site',
  'skep.node-secret': 'key=site',
  'skep.ingress.scope': onHost('node'),
  'skep.ingress.prefer': onHost('local'),
  'skep.ingress.affinity': onHost('client'),
  'skep.ingress.proxy-protocol': onHost('v2'),
  'skep.ingress.trusted-proxies': onHost('10.0.0.0/8'),
  'skep.ingress.connect-timeout': onHost('1s'),
  'skep.ingress.idle-timeout': onHost('1h'),
  'skep.ingress.drain-timeout': onHost('1m'),
  'skep.ingress.client-connections-max': onHost('10'),
  'skep.offline': 'false',
  'skep.alert': 'webhook',
  'skep.encrypted': { value: 'age', isConsumed: true },
  'skep.offline-secrets': 'false',
  'skep.link': 'metered',
  'skep.node-domain': 'off',
  'skep.trusted-nodes': 'all',
  'skep.name': 'berlin',
  'skep.window': { value: '* 1-4 * * *', isConsumed: true },
}

interface Outcome {
  readonly messages: readonly string[]
  /** The labels from which the rest of Skep reads the object's settings. */
  readonly effective?: Labels | undefined
}

type Attempt = (labels: Labels, sample: Sample) => Promise<Outcome> | Outcome

const directory = mkdtempSync(join(tmpdir(), 'skep-labels-'))
const engineSocket = join(directory, 'engine.sock')
const engine = await startUpstream(engineSocket, {
  answer: (request, response) => {
    request.resume().on('end', () => {
      response.statusCode = request.method === 'POST' ? 201 : 200
      const isList = /\/networks(\?|$)/.test(request.url ?? '')
      response.end(isList ? '[]' : '{"Id":"1","Name":"data","Driver":"nfs"}')
    })
  },
})
const api = await startCluster({ engineSocket })
t.teardown(async () => {
  await api.close()
  await engine.close()
  rmSync(directory, { recursive: true, force: true })
})
const nodeId = await learnLevel(api, 6)
const view = () => api.backend.stale().view
await api.ask('POST', '/secrets/create', {
  Name: 'users',
  Data: btoa(`a:$2y$05$${'a'.repeat(53)}`),
})
await api.ask('POST', '/networks/create', {
  Name: 'fixed',
  Driver: 'overlay',
  IPAM: { Config: [{ Subnet: '10.77.0.0/24' }] },
})

/** Returns the error or the warnings of a request. */
async function post(path: string, body: unknown): Promise<readonly string[]> {
  const answer = JSON.parse((await api.ask('POST', path, body)).body || '{}')
  return [answer.message, answer.Warning, ...(answer.Warnings ?? [])].filter(Boolean)
}

function notes(): readonly string[] {
  return conditionsOf(view(), { nowMs: api.backend.nowMs() }).notes?.map(({ text }) => text) ?? []
}

/** Docker's CLI drops most warnings, so `agent status` must repeat a warning that was accepted. */
function noted(messages: readonly string[]): readonly string[] {
  return messages.filter((text) => text.startsWith('rpc error') || notes().includes(text))
}

/** Adds the labels that a service keeps for its volume at /data. */
const ofData = (labels: Labels): Labels =>
  labelsOfVolume(labels, [{ type: 'volume', target: '/data' }])

type Kind = 'service' | 'secret' | 'config' | 'network'

/** Sets the labels when it creates an object, and when it updates an object without them. */
function attemptsOn(kind: Kind, bodyOf: (labels: Labels, sample: Sample) => Json): Attempt[] {
  const path = `/${kind}s`
  const finish = async (answer: readonly string[]): Promise<Outcome> => {
    const [messages, object] = [noted(answer), view().named(kind, 'a')]
    if (object !== undefined) await api.ask('DELETE', `${path}/${object.id}`)
    return { messages, effective: object && ofData(object.spec.labels) }
  }
  const create: Attempt = async (labels, sample) =>
    finish(await post(`${path}/create`, bodyOf(labels, sample)))
  const update: Attempt = async (labels, sample) => {
    await post(`${path}/create`, bodyOf({}, sample))
    const { Version } = await api.json('GET', `${path}/a`)
    return finish(await post(`${path}/a/update?version=${Version.Index}`, bodyOf(labels, sample)))
  }
  return kind === 'network' ? [create] : [create, update]
}

const image = `web:1@sha256:${'a'.repeat(64)}`

function serviceWith(place: LabelPlace): Attempt[] {
  return attemptsOn('service', (labels, { beside, isJob, network }) => {
    const at = (here: LabelPlace): Labels => (here === place ? labels : {})
    const Mounts = [
      { Type: 'volume', Source: 'data', Target: '/data', VolumeOptions: { Labels: at('volume') } },
      { Type: 'bind', Source: '/var/run/docker.sock', Target: '/socket' },
    ]
    return {
      Name: 'a',
      Labels: { ...beside, ...at('service') },
      TaskTemplate: {
        ContainerSpec: { Image: image, Labels: at('container'), Mounts },
        Networks: network === undefined ? [] : [{ Target: network }],
      },
      Mode: isJob ? { ReplicatedJob: {} } : { Replicated: { Replicas: 1 } },
    }
  })
}

const dataBody = (Labels: Labels) => ({ Name: 'a', Labels, Data: btoa('https://alerts.example/') })

/** Changes the labels of the node or the cluster, and removes them again. */
function relabel(path: string, storedLabels: () => Labels | undefined): Attempt {
  const update = async (Labels: Labels): Promise<readonly string[]> => {
    const { Spec, Version } = await api.json('GET', path)
    return post(`${path}/update?version=${Version.Index}`, { ...Spec, Labels })
  }
  return async (labels) => {
    const outcome = { messages: noted(await update(labels)), effective: storedLabels() }
    await update({})
    return outcome
  }
}

function sent(path: string, bodyOf: (labels: Labels) => Json): Attempt {
  return async (labels) => ({ messages: await post(path, bodyOf(labels)) })
}

async function describeEngine(labels: Labels): Promise<void> {
  const { description } = present(view().get('node', nodeId), 'the node')
  const before = present(description, 'the description')
  const changed = { ...before, engine: { ...before.engine, labels } }
  await api.backend.submit({
    type: 'node.describe',
    id: nodeId,
    address: '127.0.0.1',
    description: changed,
  })
}

/** Returns what `stack diff` and `stack deploy` say about a file, under both sets of rules. */
function inFile(kind: Kind, partsOf: (labels: Labels) => Json): Attempt[] {
  return (['compose', 'swarm'] as const).map((rules) => (labels, { beside, isJob, network }) => {
    const { service = {}, ...top } = partsOf(labels)
    const deploy = {
      labels: { ...beside, ...service.deploy?.labels },
      ...(isJob && { mode: 'replicated-job' }),
    }
    const mode = network === 'none' ? { networks: ['none'] } : {}
    const networks = { none: { external: true }, ...top.networks }
    const a = { image, volumes: ['data:/data'], ...mode, ...service, deploy }
    const read = readComposeFile({ volumes: { data: {} }, ...top, networks, services: { a } }, {})
    if (read.problems.length > 0) throw new Error(JSON.stringify(read.problems))
    const file = { ...read.file, rules }
    const around = { stack: 'shop', file, data: () => dataBody({}).Data }
    const problems = [...findStackProblems(around)].map(({ message }) => message)
    if (problems.length > 0) return { messages: problems }
    const spec = parseServiceSpec(trialService('a', around))
    const files = (['secret', 'config'] as const).flatMap((each) =>
      stackFiles('shop', file[`${each}s`], around.data).map(({ name, body }) => {
        return { kind: each, id: '', name, labels: parseSecretSpec(body).labels }
      }),
    )
    const request = {
      services: [{ spec }],
      networks: stackNetworks('shop', file).own.map(({ body }) => parseNetworkSpec(body)),
      files,
      isPruning: false,
      spared: [],
      machine: 'laptop',
      directory: '/srv/shop',
      isNameImplied: false,
      warnings: [],
    }
    const options = { intent: 'deploy', isRepeating: true, earlier: { services: [] } } as const
    const { warnings } = planDeployment(stackStateOf(view(), 'shop', false), request, options)
    const unsent = unsentLabelWarnings(file, 'shop').map(({ message }) => message)
    return {
      messages: [...unsent, ...warnings],
      effective: kind === 'service' ? ofData(effectiveLabels(spec)) : files[0]?.labels,
    }
  })
}

const mountWith = (labels: Labels, source?: string): Json => ({
  volumes: [{ type: 'volume', ...(source && { source }), target: '/data', volume: { labels } }],
})

/** The ways to put a label into each place. A new place does not compile without an entry. */
const attempts: Readonly<Record<LabelPlace, readonly Attempt[]>> = {
  service: [
    ...serviceWith('service'),
    ...inFile('service', (labels) => ({ service: { deploy: { labels } } })),
  ],
  container: [
    ...serviceWith('container'),
    ...inFile('service', (labels) => ({ service: { labels } })),
  ],
  volume: [
    ...serviceWith('volume'),
    ...inFile('service', (labels) => ({ volumes: { data: { labels } } })),
    ...inFile('service', (labels) => ({ service: mountWith(labels, 'data') })),
    ...inFile('service', (labels) => ({
      service: mountWith(labels, 'data'),
      volumes: { data: { external: true } },
    })),
  ],
  secret: [
    ...attemptsOn('secret', dataBody),
    ...inFile('secret', (labels) => ({ secrets: { a: { file: './a', labels } } })),
  ],
  config: [
    ...attemptsOn('config', dataBody),
    ...inFile('config', (labels) => ({ configs: { a: { file: './a', labels } } })),
  ],
  cluster: [relabel('/swarm', () => view().cluster()?.spec.labels)],
  network: [
    ...attemptsOn('network', (Labels) => ({ Name: 'a', Driver: 'overlay', Labels })),
    sent('/networks/create', (Labels) => ({ Name: 'a', Driver: 'bridge', Labels })),
    ...inFile('network', (labels) => ({ networks: { default: { labels } } })),
    ...inFile('network', (labels) => ({ networks: { unused: { labels } } })),
  ],
  node: [relabel(`/nodes/${nodeId}`, () => undefined)],
  engine: [
    async (labels) => {
      await describeEngine(labels)
      const messages = notes()
      await describeEngine({})
      return { messages }
    },
  ],
  image: inFile('service', (labels) => ({ service: { build: { context: '.', labels } } })),
  'standalone-container': [sent('/containers/create', (Labels) => ({ Image: image, Labels }))],
  'standalone-volume': [
    sent('/skep/volumes/create', (Labels) => ({ Name: 'data', Labels })),
    sent('/containers/create', (Labels) => ({
      HostConfig: { Mounts: [{ Type: 'volume', Target: '/data', VolumeOptions: { Labels } }] },
    })),
  ],
}

const publicLabels = labelsWhere(({ isInternal }) => isInternal !== true)

function sampleOf(label: string): Sample {
  const sample = present(samples[label], `a sample of ${label}`)
  return typeof sample === 'string' ? { value: sample } : sample
}

/** Returns a description of the fault, if the label is silently ignored or wrongly reported. */
async function faultOf(attempt: Attempt, place: LabelPlace, label: string, written = label) {
  const sample = sampleOf(label)
  const { places = [] } = labelTable.get(label) ?? {}
  const { messages, effective } = await attempt({ [written]: sample.value }, sample)
  const own = messages.filter((text) => text.includes(`label ${written}`))
  const isHere = places.includes(place)
  // A deployment moves the corrected label to the service.
  const isMoved = written !== label && place === 'container' && movedFamilyOf(label) !== undefined
  const isPlaceNamed = (text: string): boolean =>
    new RegExp(`(belongs on (a|the)|set it on the) ${places[0]}`).test(text)
  const isRight =
    written === label && isHere
      ? sample.isConsumed
        ? !own.some((text) => /no effect|cannot have/.test(text))
        : own.length === 0 && effective?.[label] === sample.value
      : own.some(
          (text) =>
            (isHere || isMoved || isPlaceNamed(text)) &&
            (written === label || new RegExp(`did you mean ${label}[?,]`).test(text)),
        )
  return isRight ? [] : [`${written}: ${messages.join(' ') || 'no message'}`]
}

async function check(t: Test, place: LabelPlace): Promise<void> {
  for (const [index, attempt] of attempts[place].entries()) {
    const faults: string[] = []
    for (const label of publicLabels) faults.push(...(await faultOf(attempt, place, label)))
    for (const label of ['skep.host.auth', 'skep.backup.schedule', 'skep.offline', 'skep.link'])
      faults.push(...(await faultOf(attempt, place, label, label.replace('s', 'S'))))
    for (const written of ['skep.domain', 'skep.hots', 'SKEP_HOST', 'io.skep.host'])
      faults.push(...(await faultOf(attempt, place, 'skep.host', written)))
    faults.push(...(await faultOf(attempt, place, 'skep.volume.copies', 'skep.copies')))
    t.strictSame(faults, [], `attempt ${index}`)
    const messagesOf = async (label: string): Promise<string> =>
      (await attempt({ [label]: '1' }, { value: '1' })).messages.join(' ')
    t.match(await messagesOf('skep.nonsense'), 'label skep.nonsense')
    t.match(await messagesOf('skep.slot'), /label skep.slot.* reserved/)
    t.notMatch(await messagesOf('skeptic.host'), 'skeptic')
  }
}

for (const place of Object.keys(attempts) as LabelPlace[]) {
  t.test(`every label takes effect or gets a message in the place ${place}`, (t) => check(t, place))
}

t.test('a valid label gets a message on an object that a deployment leaves out', async (t) => {
  const labels = { 'skep.backup.schedule': '@daily' }
  for (const [parts, reason] of [
    [{ volumes: { data: {}, spare: { labels } } }, 'volume spare: no service mounts'],
    [{ service: mountWith(labels) }, 'only a named volume'],
    [
      { secrets: { a: { external: true, labels: { 'skep.offline': 'false' } } } },
      'does not change an external secret',
    ],
  ] as const) {
    const [, underSwarm] = inFile('service', () => parts)
    t.match((await underSwarm?.({}, { value: '' }))?.messages, [reason])
  }
})

t.test('a backup target can be written as secret:NAME, and is stored as the name', async (t) => {
  const sample = { value: '' }
  const labels = { 'skep.backup.target': 'secret:offsite' }
  for (const attempt of [...attempts.service, ...attempts.container, ...attempts.volume]) {
    const { messages, effective } = await attempt(labels, sample)
    t.strictSame([messages, effective?.['skep.backup.target']], [[], 'offsite'])
  }
  const secrets = { offsite: { file: './a' } }
  for (const parts of [
    { service: { deploy: { labels } } },
    { service: { labels } },
    { volumes: { data: { labels } } },
  ]) {
    for (const attempt of inFile('service', () => ({ ...parts, secrets })))
      t.equal((await attempt({}, sample)).effective?.['skep.backup.target'], 'shop_offsite')
  }
})

t.test("Docker's CLI keeps a domain that Skep's client has moved from the container", async (t) => {
  const Labels = { 'skep.host': 'kept.lan:80' }
  const bodyOf = (more: Json) => ({
    Name: 'kept',
    TaskTemplate: { ContainerSpec: { Image: 'a', ...more } },
  })
  await post('/services/create', { ...bodyOf({}), Labels })
  const hostAfter = async (body: Json): Promise<string | undefined> => {
    const { id, version } = present(view().named('service', 'kept'), 'the service')
    await post(`/services/${id}/update?version=${version}`, body)
    return view().named('service', 'kept')?.spec.labels['skep.host']
  }
  t.equal(await hostAfter(bodyOf({ Labels })), 'kept.lan:80')
  t.equal(await hostAfter(bodyOf({})), undefined)
})
