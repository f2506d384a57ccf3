// Tests that nodes follow a restored manager whatever happened after the backup, and that
// `join --readmit` repairs the cases in which they must not follow by themselves.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { realDisk } from '../../../agent/storage/disk.ts'
import { loadNodeKeys, saveNodeKeys } from '../../../agent/storage/keystore.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { importTestImages } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const agents: Agent[] = []
for (const host of lab.hosts) {
  agents.push(await startAgent(host, { flags: ['--runtime', 'embedded'], startTimeoutMs: 120_000 }))
}
const cluster = new Cluster({ lab, agents, engines: [] })
const [manager, worker, other, late] = [0, 1, 2, 3]
const timeoutMs = 90_000

const token = (role: string): Promise<string> => cluster.must(manager, 'token', role, '-q')
const idOf = (index: number): Promise<string> =>
  cluster.must(index, 'info', '--format', '{{.Swarm.NodeID}}')

/** Makes a backup, and returns the arguments that restore it. */
async function backUp(name: string): Promise<readonly string[]> {
  const [file, key] = [join(lab.directory, name), join(lab.directory, `${name}.key`)]
  writeFileSync(key, /SWMKEY-1-\S+/.exec(await cluster.must(manager, 'backup', file))?.[0] ?? '')
  return ['restore', '--key-file', key, file]
}

async function restore(words: readonly string[]): Promise<void> {
  const agent = cluster.agent(manager)
  await agent.kill()
  agent.wipe()
  await agent.start()
  await agent.mustCli(...words)
}

/** Makes a node rotate its keys, by restarting it with keys that are a year old. */
async function rotateKeys(index: number): Promise<void> {
  const agent = cluster.agent(index)
  const place = { disk: realDisk, directory: agent.stateDirectory }
  await agent.stop()
  const before = await loadNodeKeys(place)
  if (before === undefined) throw new Error(`node ${index} has no keys`)
  const madeAtMs = Date.now() - 365 * 86_400_000
  await saveNodeKeys(place, { ...before, madeAtMs })
  await agent.start()
  await waitFor(
    { what: `key rotation on node ${index}`, timeoutMs },
    async () => (await loadNodeKeys(place))?.madeAtMs !== madeAtMs,
  )
}

function awaitStatus(index: number, pattern: RegExp): Promise<unknown> {
  let last = ''
  const what = `status ${pattern} on node ${index}`
  return waitFor({ what, timeoutMs, everyMs: 500, describe: () => last }, async () => {
    last = (await cluster.cli(index, 'status')).stdout.replace(/\s+/g, ' ')
    return pattern.test(last)
  })
}

/** Waits until both the manager and the node report that the node is connected. */
async function awaitFollows(index: number): Promise<void> {
  const id = await idOf(index)
  const isReady = (line: { id: string; status: string }): boolean =>
    line.id === id && line.status === 'Ready'
  await cluster.awaitNodes((lines) => lines.some(isReady), { timeoutMs })
  await awaitStatus(index, /: no problems/)
}

const create = ['service', 'create', '--detach', '--name', 'db', '--mount', 'src=data,dst=/data']
const sleep = ['sh', '-c', 'trap "exit 0" TERM; echo run >> /data/runs; sleep 1000000 & wait']
await cluster.must(manager, 'init', '--dispatcher-heartbeat', '5s')
await cluster.must(worker, 'join', await token('worker'))
await importTestImages(cluster.agent(worker))
await cluster.must(manager, 'node', 'update', '--label-add', 'db=yes', await idOf(worker))
await cluster.must(manager, ...create, '--constraint', 'node.labels.db==yes', shell, ...sleep)
await cluster.awaitRunning('db', 1)

/** Returns one line for each time that the database has been started on its volume. */
async function starts(): Promise<string> {
  await awaitFollows(worker)
  const [task] = await cluster.awaitRunning('db', 1, { timeoutMs })
  return cluster.must(manager, 'exec', task?.ID ?? '', 'cat', '/data/runs')
}

t.test('a worker follows any sequence of restores, although keys were rotated', async (t) => {
  const older = await backUp('older')
  for (const index of [worker, worker, manager]) await rotateKeys(index)
  const newer = await backUp('newer')
  await cluster.must(manager, 'recover')
  await awaitFollows(worker)
  for (const [name, words] of [
    ['a backup from before a recovery', newer],
    ['an older backup after a newer one', older],
    ['the same backup again', older],
  ] as const) {
    await restore(words)
    t.equal(await starts(), 'run', name)
  }
})

t.test('a worker that has missed 40 rotations of the cluster key reconnects', async (t) => {
  await cluster.agent(worker).stop()
  const agent = cluster.agent(manager)
  for (let count = 1; count <= 40; count++) {
    const { Version, Spec } = (await agent.json({ path: '/swarm' })) as {
      Version: { Index: number }
      Spec: { CAConfig: object }
    }
    const body = { ...Spec, CAConfig: { ...Spec.CAConfig, ForceRotate: count } }
    await agent.json({ method: 'POST', path: `/swarm/update?version=${Version.Index}`, body })
  }
  await cluster.agent(worker).start()
  t.equal(await starts(), 'run')
})

t.test('nodes that do not share trust with a restored manager are re-admitted', async (t) => {
  await cluster.must(other, 'join', await token('manager'))
  await cluster.awaitNodes((lines) => lines.some((line) => line.manager === 'Reachable'))
  const words = await backUp('rotated')
  await cluster.must(late, 'join', await token('worker'))
  await cluster.agent(late).stop()
  await rotateKeys(worker)
  await cluster.must(manager, 'ca', '--rotate', '--detach')
  await waitFor({ what: 'the new cluster key', timeoutMs }, async () => {
    const swarm = await cluster.agent(manager).json({ path: '/swarm' })
    return (swarm as { RootRotationInProgress: boolean }).RootRotationInProgress === false
  })
  await restore(words)
  await cluster.agent(late).start()
  for (const index of [worker, other, late])
    await awaitStatus(index, /trust is missing.*agent join --readmit TOKEN/)
  t.notMatch((await cluster.cli(other, 'status')).stdout, 'agent recover')
  t.match(await cluster.cli(other, 'recover'), { code: 1, stderr: /a second cluster/ })
  await awaitStatus(manager, /n2 cannot connect because trust is missing.*join --readmit TOKEN/)
  await awaitStatus(manager, /joined after the restored backup/)
  const ready = (await cluster.nodes()).filter(({ status }) => status === 'Ready')
  t.same(
    ready.map(({ isSelf }) => isSelf),
    [true],
  )

  const right = await token('worker')
  const wrong = right.replace(/-[0-9a-z]{25}-/, `-${'0'.repeat(25)}-`)
  t.match(await cluster.cli(worker, 'join', '--readmit', wrong), { stderr: /valid join token/ })
  t.match(await cluster.cli(manager, 'join', '--readmit', right), { stderr: /is a manager/ })
  for (const index of [worker, other, late]) {
    const id = await idOf(index)
    t.match(await cluster.must(index, 'join', '--readmit', right), `(${id}) was re-admitted`)
  }
  for (const index of [worker, other, late]) await awaitFollows(index)
  t.equal(await starts(), 'run', 'the container has kept running')
  await awaitFollows(manager)
})
