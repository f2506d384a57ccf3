// Tests machines that appear with outdated state: copies of a running node, managers that return
// after a recovery, and nodes whose managers were replaced.

import { cpSync, existsSync, readdirSync } from 'node:fs'
import t, { type Test } from 'tap'
import { type Agent, startAgent } from '../../support/agent.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 60_000
const image = 'skep/shell:1'

const lab = await openLab({ hosts: 5 })
t.teardown(() => lab.close())
const agents = await Promise.all(lab.hosts.map((host) => startAgent(host)))
const [n1, n2, n3, worker, spare] = agents as [Agent, Agent, Agent, Agent, Agent]
await Promise.all(agents.map((agent) => importImage(agent, shellImage())))
const filesOutsideCluster = filesOf(n2)
await n1.mustCli('init')
await join(worker, 'worker')
await n1.mustCli('service', 'create', '-d', '--name', 'all', '--mode', 'global', image)

/** Lists the state directory, apart from the containers and images of the built-in runtime. */
function filesOf({ stateDirectory }: Agent): readonly string[] {
  const inWorker = readdirSync(`${stateDirectory}/worker`).map((name) => `worker/${name}`)
  return [...readdirSync(stateDirectory), ...inWorker].sort()
}

async function join(agent: Agent, role: 'manager' | 'worker'): Promise<void> {
  await agent.mustCli('join', await n1.mustCli('token', role, '-q'))
}

/** Waits until the output of the command satisfies the condition, and returns the output. */
async function awaitOutput(
  agent: Agent,
  args: readonly string[],
  isSo: (text: string) => boolean,
): Promise<string> {
  let text = ''
  const what = `output of ${args.join(' ')} on ${agent.host.name}`
  await waitFor({ what, timeoutMs, everyMs: 300, describe: () => text }, async () => {
    text = (await agent.cli(...args)).stdout.trim()
    return isSo(text)
  })
  return text
}

function awaitStatus(agent: Agent, ...parts: readonly string[]): Promise<string> {
  const isSo = (text: string) => parts.every((part) => text.replace(/\s+/g, ' ').includes(part))
  return awaitOutput(agent, ['status'], isSo)
}

/** Waits for lines such as "n2 Ready Reachable" in the manager's list of nodes. */
function awaitNodes(manager: Agent, ...lines: readonly string[]): Promise<string> {
  const format = ['--format', '{{.Hostname}} {{.Status}} {{.ManagerStatus}}']
  return awaitOutput(manager, ['node', 'ls', ...format], (text) => {
    const listed = text.split('\n').map((line) => line.trim().replace('Leader', 'Reachable'))
    return lines.every((line) => listed.includes(line))
  })
}

/** Waits until the current run of the agent has logged the pattern. */
function awaitLog(agent: Agent, pattern: RegExp): Promise<unknown> {
  const what = `${pattern} in the log of ${agent.host.name}`
  const describe = (): string => agent.currentLog()
  return waitFor({ what, timeoutMs, describe }, () => pattern.test(describe()))
}

/** Waits until the number of running containers is `count`, and returns their IDs. */
function awaitContainers(agent: Agent, count = 1): Promise<readonly string[]> {
  return waitFor({ what: `${count} containers on ${agent.host.name}`, timeoutMs }, async () => {
    const list = (await agent.json({ path: '/containers/json' })) as readonly { Id: string }[]
    return list.length === count ? list.map(({ Id }) => Id) : undefined
  })
}

/** Waits until the nodes have started a task that the manager assigns to them now. */
async function awaitWorking(manager: Agent, nodes: readonly Agent[]): Promise<void> {
  await manager.mustCli('service', 'create', '-d', '--name', 'new', '--mode', 'global', image)
  for (const node of nodes) await awaitContainers(node, 2)
  await manager.mustCli('service', 'rm', 'new')
  for (const node of nodes) await awaitContainers(node, 1)
}

/** Starts the spare machine with a copy of the node's state, and waits until it knows that. */
async function bootCopy(t: Test, original: Agent, manager: Agent): Promise<void> {
  const { stateDirectory, host } = original
  await Promise.all([spare.stop(), original.stop()])
  for (const name of readdirSync(stateDirectory)) {
    if (!/^(raft|worker|starts|version|.*\.key|.*\.state)$/.test(name)) continue
    cpSync(`${stateDirectory}/${name}`, `${spare.stateDirectory}/${name}`, { recursive: true })
  }
  await original.start()
  await awaitLog(original, /session\.open/)
  await spare.start()
  await awaitStatus(spare, 'is a clone of node', host.address, 'agent leave --force')
  await awaitContainers(spare, 0)
  const status = await awaitStatus(
    manager,
    `original at ${host.address}`,
    `clone at ${spare.host.address}`,
  )
  t.notMatch(status, `node exec ${host.name}`, 'no advice leads to the original')
}

await t.test('a copy of a worker stays out while the original restarts', async (t) => {
  await awaitContainers(worker)
  await bootCopy(t, worker, n1)
  await worker.stop()
  await spare.restart()
  await awaitStatus(spare, 'is a clone of node')
  const token = await n1.mustCli('token', 'worker', '-q')
  await t.rejects(spare.mustCli('join', '--readmit', token), /is a clone of node/)
  await t.rejects(spare.mustCli('reconnect', token), /is a clone of node/)
  await worker.start()
  await awaitLog(worker, /session\.open/)
  await spare.mustCli('leave', '--force')
  await awaitNodes(n1, 'n4 Ready')
  await awaitContainers(worker)
  t.notMatch(worker.log(), /node\.expelled/)
})

await t.test('a copy of the only manager gives way to the original', async (t) => {
  const containers = await awaitContainers(n1)
  await bootCopy(t, n1, n1)
  await spare.mustCli('leave', '--force')
  await awaitNodes(n1, 'n1 Ready Reachable', 'n4 Ready')
  t.same(await awaitContainers(n1), containers)
})

await t.test('a copy of a follower does not cost the original its vote', async (t) => {
  for (const agent of [n2, n3]) await join(agent, 'manager')
  await awaitNodes(n1, 'n2 Ready Reachable', 'n3 Ready Reachable')
  await bootCopy(t, n3, n2)
  await spare.mustCli('leave', '--force')
  await n2.kill()
  await awaitOutput(n3, ['service', 'update', '-d', '--label-add', 'a=b', 'all'], Boolean)
  await awaitContainers(n3)
  t.notMatch(n3.log(), /manager\.stopped|node\.expelled/)
})

await t.test('two managers that return together after a recovery become workers', async (t) => {
  await n3.kill()
  await n1.mustCli('recover', '--yes-the-others-are-gone')
  // The former managers elect a leader in their epoch before they can reach the recovered manager.
  n1.host.cut()
  await Promise.all([n2.start(), n3.start()])
  await awaitOutput(n2, ['node', 'ls'], (text) => text.includes('Leader'))
  n1.host.repair()
  for (const agent of [n2, n3]) await awaitLog(agent, /manager\.closed/)
  await awaitWorking(n1, [n2, n3])
  await awaitNodes(n1, 'n1 Ready Reachable', 'n2 Ready', 'n3 Ready', 'n4 Ready')
  t.notMatch(n2.log() + n3.log(), /node\.expelled/)
  for (const { stateDirectory } of [n2, n3]) {
    t.same(readdirSync(`${stateDirectory}/former-manager-1`), ['manager.key', 'raft'])
    t.notOk(existsSync(`${stateDirectory}/raft`))
  }
})

await t.test('leaving erases every file that the cluster has added', async (t) => {
  await n2.mustCli('leave')
  t.same(filesOf(n2), filesOutsideCluster)
})

await t.test('nodes return after all managers have been replaced', async (t) => {
  await n1.mustCli('node', 'promote', 'n3')
  await awaitNodes(n1, 'n3 Ready Reachable')
  await worker.stop()
  await join(spare, 'manager')
  await awaitNodes(n1, 'n5 Ready Reachable')
  await n3.stop()
  for (const name of ['n3', 'n1']) await awaitOutput(spare, ['node', 'demote', name], Boolean)
  await awaitNodes(spare, 'n1 Ready')
  await n1.stop()
  await Promise.all([worker.start(), n3.start()])
  await awaitLog(n3, /manager\.closed/)
  await awaitWorking(spare, [n3, worker])
  await awaitNodes(spare, 'n3 Ready', 'n4 Ready')
  t.notOk(existsSync(`${n3.stateDirectory}/raft`))
})

await t.test('two parts that were recovered separately report the split', async (t) => {
  await spare.mustCli('node', 'promote', 'n3')
  await awaitNodes(n3, 'n3 Ready Reachable', 'n5 Ready Reachable')
  await n3.stop()
  await spare.mustCli('recover', '--yes-the-others-are-gone')
  await spare.stop()
  await n3.start()
  await n3.mustCli('recover', '--yes-the-others-are-gone')
  await spare.start()
  await awaitStatus(n3, 'the cluster is split', spare.host.address)
  await awaitStatus(spare, 'the cluster is split', n3.host.address)
  for (const { stateDirectory } of [n3, spare]) t.ok(existsSync(`${stateDirectory}/raft`))
})
