// Tests key management in a cluster of several nodes: rotation of the cluster key, rotation of node
// keys, and the autolock key of the managers.

import { X509Certificate } from 'node:crypto'
import { join } from 'node:path'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import {
  loadManagerKeys,
  loadNodeKeys,
  parseUnlockKey,
  saveNodeKeys,
} from '../../../agent/storage/keystore.ts'
import { createWorkerStore } from '../../../agent/storage/worker-store.ts'
import { isEqual } from '../../../net/secure/crypto.ts'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { agentCommand } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { readAllFiles } from '../../support/stolen-disk.ts'
import { waitFor } from '../../support/wait.ts'
import { type NodeLine, openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 3, workers: 2, spares: 1 })

function dockerAt(index: number, ...args: readonly string[]): Promise<string> {
  return mustDocker({ host: cluster.agent(index).url }, ...args)
}

/** Returns the TLS status that the docker CLI shows for each node, by host name. */
async function trustOf(index = 0): Promise<Record<string, string>> {
  const text = await dockerAt(index, 'node', 'ls', '--format', '{{.Hostname}} {{.TLSStatus}}')
  return Object.fromEntries(text.split('\n').map((line) => [line.split(' ')[0], line.slice(3)]))
}

async function awaitTrust(want: Readonly<Record<string, string>>): Promise<void> {
  let last: unknown
  const wanted = JSON.stringify(want)
  const options = {
    what: `trust ${wanted}`,
    timeoutMs: 20_000,
    describe: () => JSON.stringify(last),
  }
  await waitFor(options, async () => {
    last = await trustOf().catch(String)
    return JSON.stringify(last) === wanted ? true : undefined
  })
}

const ready = { n1: 'Ready', n2: 'Ready', n3: 'Ready', n4: 'Ready', n5: 'Ready' }

t.test('every manager returns the same self-signed root certificate', async (t) => {
  const root = await dockerAt(0, 'swarm', 'ca')
  const certificate = new X509Certificate(root)
  t.ok(certificate.verify(certificate.publicKey))
  for (const index of [0, 1, 2]) {
    t.equal(await cluster.must(index, 'swarm', 'ca'), root)
    const format = '{{.Description.TLSInfo.TrustRoot}}'
    const roots = await cluster.must(index, 'node', 'inspect', '--format', format, 'n1', 'n5')
    t.equal(roots, `${root}\n\n${root}`)
  }
  t.same(await trustOf(), ready)
})

t.test('nodes adopt a rotated root, and an offline node does so when it returns', async (t) => {
  const before = await cluster.must(0, 'swarm', 'ca')
  const oldToken = await cluster.must(0, 'token', 'worker', '-q')
  await cluster.agent(4).stop()
  await cluster.must(1, 'swarm', 'ca', '--rotate', '--detach')
  const lagging = { ...ready, n5: 'Needs Rotation' }
  await awaitTrust(lagging)
  const after = await cluster.must(2, 'swarm', 'ca')
  t.not(after, before)
  await cluster.agent(4).start()
  await awaitTrust(ready)
  for (const index of [1, 3]) await cluster.agent(index).restart()
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
  t.same(await trustOf(), ready, 'the new root survives a restart')

  const refused = await cluster.cli(5, 'join', oldToken)
  t.match(refused.stderr, 'remote CA does not match fingerprint')
  await cluster.must(5, 'join', await cluster.must(2, 'token', 'worker', '-q'))
  await awaitTrust({ ...ready, n6: 'Ready' })
  await cluster.must(0, 'swarm', 'ca', '--rotate', '--detach')
  await awaitTrust({ ...ready, n6: 'Ready' })
})

const hourMs = 3_600_000

/** Backdates the stored keys of a stopped node by `ms`, and returns its private key. */
async function age(index: number, ms: number): Promise<Uint8Array> {
  const place = { disk: realDisk, directory: cluster.agent(index).stateDirectory }
  const ring = await loadNodeKeys(place)
  if (ring === undefined) throw new Error(`node ${index} has no keys`)
  await saveNodeKeys(place, { ...ring, madeAtMs: Date.now() - ms })
  return ring.keys.privateKey
}

async function nodeKeyOf(index: number): Promise<Uint8Array | undefined> {
  const ring = await loadNodeKeys({
    disk: realDisk,
    directory: cluster.agent(index).stateDirectory,
  })
  return ring?.next === undefined ? ring?.keys.privateKey : undefined
}

async function managerKeyOf(index: number): Promise<Uint8Array | undefined> {
  const ring = await ringOf(index)
  return ring.type === 'open' ? ring.keys.managerKey.privateKey : undefined
}

t.test('nodes rotate their keys when the keys are older than --cert-expiry', async (t) => {
  const create = ['service', 'create', '--detach', '--name', 'steady', '--constraint']
  await cluster.must(0, ...create, 'node.hostname==n5', shell)
  const [task] = await cluster.awaitRunning('steady', 1)
  await cluster.must(0, 'swarm', 'update', '--cert-expiry', '1h')
  const places = [0, 1, 2, 4]
  const managers = await Promise.all([0, 1, 2].map(managerKeyOf))
  // All managers are included, so one of them rotates its keys while it is the leader.
  await Promise.all(places.map((index) => cluster.agent(index).stop()))
  const before = await Promise.all(places.map((index) => age(index, 2 * hourMs)))
  await Promise.all(places.map((index) => cluster.agent(index).start()))
  for (const index of places) {
    const { agents } = cluster
    const describe = (): string => agents[index]?.log().slice(-3_000) ?? ''
    await waitFor({ what: `key rotation on n${index + 1}`, timeoutMs: 90_000, describe }, () =>
      agents[index]?.log().includes('key.rotated'),
    )
  }
  const after = await Promise.all(places.map(nodeKeyOf))
  t.notOk(after.some((key, at) => key === undefined || isEqual(key, before[at] ?? key)))
  for (const index of [0, 1, 2]) t.notSame(await managerKeyOf(index), managers[index])
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
  // During this time, connections that use the old keys are closed and replaced.
  const leader = await cluster.leader()
  const untilMs = performance.now() + 9_000
  while (performance.now() < untilMs) {
    const lines = await cluster.nodes(1)
    t.ok(lines.every(({ status }) => status === 'Ready'))
    t.equal(lines.filter(isReachable).length, 3)
  }
  t.equal(await cluster.leader(), leader, 'the leader has not changed')
  const [same] = await cluster.awaitRunning('steady', 1)
  t.equal(same?.ID, task?.ID, 'no task was restarted')
  for (const index of [1, 4]) {
    await cluster.agent(index).restart('kill')
    t.notMatch(cluster.agent(index).log().split('session.open').at(-2), 'key.next-shown')
  }
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
  t.same(await trustOf(), { ...ready, n6: 'Ready' })
  await cluster.must(0, 'swarm', 'update', '--cert-expiry', '2160h')
  await cluster.must(0, 'service', 'rm', 'steady')
})

const locked =
  'Error response from daemon: Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.'
const planted = 'correct horse battery staple'
let key = ''

/** Runs the unlock command of either CLI with the key on standard input. */
function unlock(index: number, words: readonly string[], text: string): Promise<ProcessResult> {
  const { host, url } = cluster.agent(index)
  const [program = '', ...rest] = [...host.enter, ...words]
  const env = { ...process.env, AGENT_HOST: url, DOCKER_HOST: url, DOCKER_CONFIG: '/nonexistent' }
  return run(program, rest, { timeoutMs: 60_000, env, input: `${text}\n` })
}

function ringOf(index: number, unlockKey?: Uint8Array): ReturnType<typeof loadManagerKeys> {
  const place = { disk: realDisk, directory: cluster.agent(index).stateDirectory }
  return loadManagerKeys(place, unlockKey)
}

function isLocked(index: number): Promise<boolean> {
  return dockerAt(index, 'info', '--format', '{{.Swarm.LocalNodeState}}').then(
    (state) => state === 'locked',
  )
}

function isReachable({ manager }: NodeLine): boolean {
  return ['Leader', 'Reachable'].includes(manager)
}

async function lockByRestart(index: number): Promise<void> {
  await cluster.agent(index).kill()
  await cluster.agent(index).start()
}

t.test('autolock applies to existing managers and to a newly promoted manager', async (t) => {
  const text = await cluster.must(1, 'swarm', 'update', '--autolock=true')
  t.match(text, 'Swarm updated.\nTo unlock a swarm manager after it restarts, run the')
  key = /SWMKEY-1-\S+/.exec(text)?.[0] ?? ''
  for (const index of [0, 2]) t.equal(await cluster.must(index, 'swarm', 'unlock-key', '-q'), key)
  await run('sh', ['-c', `printf '${planted}' > ${cluster.lab.directory}/plant`], {
    timeoutMs: 5_000,
  })
  await cluster.must(0, 'secret', 'create', 'horse', `${cluster.lab.directory}/plant`)
  await cluster.must(0, 'node', 'promote', 'n6')
  await cluster.awaitNodes((lines) =>
    lines.some(({ hostname, manager }) => hostname === 'n6' && manager === 'Reachable'),
  )
  // The new manager encrypts its keys once it has read the autolock setting from the Raft log.
  await waitFor({ what: 'encrypted keys on n6', timeoutMs: 30_000 }, () =>
    cluster.agent(5).log().includes('manager.keys-sealed'),
  )
  for (const index of [5, 2]) {
    await lockByRestart(index)
    t.ok(await isLocked(index), `n${index + 1}`)
    const refused = await cluster.cli(index, 'node', 'ls')
    t.equal(refused.code, 1)
    t.match(refused.stderr, locked.replace('docker swarm unlock', 'agent unlock'))
    // With two of four managers locked, the cluster would lose quorum.
    if (index !== 5) continue
    t.equal((await unlock(5, [...agentCommand(), 'swarm', 'unlock'], key)).code, 0)
    await cluster.awaitNodes((lines) => lines.filter(isReachable).length === 4)
    await cluster.must(0, 'node', 'demote', 'n6')
    await cluster.awaitNodes((lines) => lines.filter(isReachable).length === 3)
  }
  const info = await dockerAt(2, 'info', '--format', '{{json .Swarm}}')
  t.match(JSON.parse(info), {
    NodeID: '',
    NodeAddr: '10.99.0.13',
    LocalNodeState: /^locked$/,
    ControlAvailable: false,
    Error: locked.slice('Error response from daemon: '.length),
    RemoteManagers: null,
  })
  const lines = await cluster.awaitNodes((nodes) =>
    nodes.some(({ hostname, manager }) => hostname === 'n3' && manager === 'Unreachable'),
  )
  t.equal(
    lines.find(({ hostname }) => hostname === 'n3')?.status,
    'Ready',
    'the locked manager still works as a worker',
  )
})

t.test(
  'a manager rejects wrong keys from either CLI and unlocks with the correct key',
  async (t) => {
    const docker = ['docker', 'swarm', 'unlock']
    const agent = [...agentCommand(), 'swarm', 'unlock']
    const wrong = await unlock(2, agent, `SWMKEY-1-${'a'.repeat(43)}`)
    t.match(wrong.stderr, 'swarm could not be unlocked: invalid key provided')
    t.match((await unlock(2, docker, 'wrong')).stderr, 'invalid key string')
    t.equal((await unlock(2, docker, key)).code, 0)
    await cluster.awaitNodes((lines) => lines.filter(isReachable).length === 3)
  },
)

t.test(
  'a manager that missed a rotation unlocks with the old key and then adopts the new key',
  async (t) => {
    const docker = ['docker', 'swarm', 'unlock']
    await cluster.agent(1).stop()
    const text = await cluster.must(0, 'swarm', 'unlock-key', '--rotate')
    t.match(text, 'Successfully rotated manager unlock key.')
    const next = /SWMKEY-1-\S+/.exec(text)?.[0] ?? ''
    await cluster.agent(1).start()
    t.match((await unlock(1, docker, next)).stderr, 'invalid key provided')
    t.equal((await unlock(1, docker, key)).code, 0)
    await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'), {
      index: 1,
    })
    await waitFor({ what: 'adoption of the new key', timeoutMs: 20_000 }, () =>
      cluster.agent(1).log().includes('manager.keys-sealed') ? true : undefined,
    )
    await lockByRestart(1)
    t.match((await unlock(1, docker, key)).stderr, 'invalid key provided')
    t.equal((await unlock(1, docker, next)).code, 0)
    key = next
  },
)

t.test('no key or secret of a manager is readable on its disk', async (t) => {
  const unlockKey = parseUnlockKey(key)
  const secrets = [planted, Buffer.from(planted).toString('base64'), key].map((each) =>
    Buffer.from(each),
  )
  for (const index of [0, 1, 2]) {
    const ring = await ringOf(index, unlockKey)
    if (ring.type !== 'open') throw new Error(`manager ${index} has no ring of keys`)
    t.ok(ring.isSealed)
    const { managerKey, clusterKey, dataKeys } = ring.keys
    const keys = [managerKey, clusterKey].flatMap((pair) => pair?.privateKey ?? [])
    const hidden = [...secrets, unlockKey, ...keys, ...dataKeys.map((each) => each.key)]
    const state = cluster.agent(index).stateDirectory
    for (const { path, bytes: content } of readAllFiles(state)) {
      t.notOk(
        hidden.some((each) => content.includes(each)),
        path,
      )
    }
  }
})

t.test(
  'after a power cut, a locked manager starts its containers and restarts them when they crash',
  async (t) => {
    const create = ['service', 'create', '--detach', '--name', 'kept', '--constraint']
    await cluster.must(0, ...create, 'node.hostname==n3', shell)
    const [task] = await cluster.awaitRunning('kept', 1)
    const sealed = ['--name', 'sealed', '--secret', 'horse', '--constraint', 'node.hostname==n3']
    await cluster.must(0, 'service', 'create', '--detach', ...sealed, shell)
    await cluster.awaitRunning('sealed', 1)
    const { host } = cluster.agent(2)
    await waitFor({ what: 'stored assignments', timeoutMs: 15_000 }, async () => {
      const { tasks, files } = await memoryOf(2)
      t.same(files, [], 'no secret is stored, because the key on the same disk would decrypt it')
      return tasks.length === 2
    })
    await host.powerOff()
    await host.powerOn()
    await cluster.engines[2]?.start()
    await cluster.agent(2).start()
    t.ok(await isLocked(2))
    await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
    await cluster.awaitRunning('kept', 1)
    let last = ''
    const waits = 'waiting for unlock: secret horse'
    await waitFor({ what: waits, timeoutMs: 30_000, describe: () => last }, async () => {
      last = await cluster.must(0, 'service', 'ps', '--no-trunc', 'sealed')
      return last.includes(waits)
    })
    const id = async (): Promise<string> => {
      const [now] = await cluster.awaitRunning('kept', 1)
      return now?.Status.ContainerStatus?.ContainerID ?? ''
    }
    const before = await id()
    await cluster.engines[2]?.request({ method: 'POST', path: `/containers/${before}/kill` })
    await waitFor({ what: 'another container', timeoutMs: 30_000 }, async () =>
      (await id()) === before ? undefined : true,
    )
    t.ok(await isLocked(2), `still locked; task was ${task?.ID}`)
    t.equal((await unlock(2, ['docker', 'swarm', 'unlock'], key)).code, 0)
    await cluster.awaitRunning('sealed', 1)
    await cluster.must(0, 'service', 'rm', 'sealed')
  },
)

t.test('stop warns about quorum, and start and status name the locked manager', async (t) => {
  const [second, third] = [cluster.agent(1), cluster.agent(2)]
  const where = ['--state-dir', third.stateDirectory]
  await cluster.awaitNodes((lines) => lines.filter(isReachable).length === 3)
  t.match(await second.cli('stop', '--state-dir', second.stateDirectory), { code: 0, stderr: /^$/ })
  await cluster.awaitNodes((lines) => lines.filter(isReachable).length === 2)
  t.match(await third.cli('stop', ...where), {
    code: 0,
    stderr: /no quorum.*1 of 3 reachable.*start and unlock/,
  })
  try {
    t.match(await third.mustCli('start', ...where), /Started.*\n.*is locked.*agent unlock/)
    await waitFor({ what: 'the locked manager in the status', timeoutMs: 60_000 }, async () =>
      /no leader.*n3 is locked.*root@n3 unlock/s.test((await cluster.cli(0, 'status')).stdout),
    )
  } finally {
    await third.cli('stop', ...where)
  }
  for (const index of [1, 2]) await cluster.agent(index).start()
  await Promise.all([1, 2].map((index) => unlock(index, ['docker', 'swarm', 'unlock'], key)))
  await cluster.awaitNodes((lines) => lines.filter(isReachable).length === 3)
})

/** Loads the assignments that the node's worker would use if it were disconnected. */
async function memoryOf(index: number): ReturnType<ReturnType<typeof createWorkerStore>['load']> {
  const directory = cluster.agent(index).stateDirectory
  const storageKey = (await loadNodeKeys({ disk: realDisk, directory }))?.storageKey
  if (storageKey === undefined) throw new Error(`node ${index} has no keys`)
  return createWorkerStore({
    disk: realDisk,
    directory: join(directory, 'worker'),
    storageKey,
    clock: systemClock,
    log: () => undefined,
  }).load()
}

t.test('with autolock disabled, managers start without a key', async (t) => {
  await cluster.must(0, 'swarm', 'update', '--autolock=false')
  const none = await cluster.cli(1, 'swarm', 'unlock-key')
  t.match(none.stderr, 'no unlock key is set')
  for (const index of [0, 1, 2]) {
    await waitFor({ what: 'unencrypted keys', timeoutMs: 20_000 }, async () =>
      (await ringOf(index)).type === 'open' ? true : undefined,
    )
    await lockByRestart(index)
    t.notOk(await isLocked(index))
  }
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
})

t.test('a compromised cluster key is not used to announce its replacement', async (t) => {
  const oldToken = await cluster.must(0, 'token', 'worker', '-q')
  const text = await cluster.must(1, 'swarm', 'ca', '--rotate', '--compromised')
  const listed = text.split('\n').flatMap((line) => /^ {2}\S+ {2}(\S+)$/.exec(line)?.[1] ?? [])
  t.same(listed.toSorted(), ['n4', 'n5', 'n6'])
  const token = await cluster.must(2, 'token', 'worker', '-q')
  t.not(token.split('-')[3], oldToken.split('-')[3], 'the secret part of the token has changed too')
  await cluster.agent(4).restart('kill')
  await cluster.awaitNodes((lines) =>
    lines.some(({ hostname, status }) => hostname === 'n5' && status === 'Down'),
  )
  t.match(cluster.agent(4).log(), 'is signed by another cluster')
  await cluster.must(4, 'swarm', 'leave', '--force')
  await cluster.must(4, 'join', token)
  await cluster.awaitNodes((lines) =>
    lines.some(({ hostname, status }) => hostname === 'n5' && status === 'Ready'),
  )
  for (const index of [1, 2]) await cluster.agent(index).restart()
  await cluster.awaitNodes((lines) => lines.filter(isReachable).length === 3)
})
