// Tests reading a service's logs from several nodes, including nodes that send other nodes' lines
// or stop sending. The streams are real and the network is in memory.

import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { createNodeLogs } from '../../../agent/peers/node-logs.ts'
import type { NodeId, TaskId } from '../../../core/base/id.ts'
import { readFields } from '../../../net/wire/check.ts'
import { encodeLogLines, type LogLine, logKinds } from '../../../net/wire/log-messages.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'
import { waitFor } from '../../support/wait.ts'
import { connectNodes, type MemoryNode, makeMemoryNode } from './memory-cluster.ts'

const taskOf = (node: NodeId): TaskId => `${node}` as unknown as TaskId

const randomBytes = (count: number): Uint8Array => crypto.getRandomValues(new Uint8Array(count))

function line(taskId: TaskId, text: string): LogLine {
  const time = '2026-01-01T00:00:00.000000000Z'
  return { taskId, stream: 'stdout', time, data: Buffer.from(text) }
}

/**
 * Creates a worker that opens the log stream as usual and then lets `send` write anything to it.
 */
function makeWorker(number: number, send: (stream: MuxStream) => Promise<void>): MemoryNode {
  const node = makeMemoryNode(number, 'worker')
  node.requests[logKinds.read] = {
    from: ['manager'],
    handle: async ({ nodeId }, body, { signal }) => {
      const { ticket } = readFields(body, 'ask')
      void send(await node.peers.openStream(nodeId, logKinds.stream, { ticket }, { signal }))
      return {}
    },
  }
  return node
}

t.test("only a node's own lines are accepted, and a stalled node times out", async (t) => {
  const clock = manualClock()
  const manager = makeMemoryNode(9, 'manager')
  const logs = createNodeLogs({
    ownId: manager.id,
    peers: manager.peers,
    executor: { logs: async function* () {} },
    managers: () => [manager.id],
    clock: { ...clock, sleep: async () => {}, randomBytes },
    log: () => {},
  })
  Object.assign(manager.streams, logs.managerHandlers.streams)
  const [badId, goodId] = [nodeIdOf(1), nodeIdOf(2)]
  let isSilent = false
  const bad = makeWorker(1, async (stream) => {
    const lines = [line(taskOf(goodId), 'I am you'), line(taskOf(badId), 'hm')]
    await stream.write(encodeLogLines(lines))
    isSilent = true
  })
  const good = makeWorker(2, async (stream) => {
    await stream.write(encodeLogLines([line(taskOf(goodId), 'hello')]))
    stream.end()
  })
  for (const node of [bad, good]) await connectNodes(t, node, manager)
  const seen: string[] = []
  const missed: string[] = []
  const reading = (async () => {
    const entries = logs.read({
      tasks: [badId, goodId].map((nodeId) => ({ id: taskOf(nodeId), nodeId })),
      log: { stdout: true, stderr: true, follow: false },
      signal: new AbortController().signal,
      isAsked: () => true,
      isAlive: () => true,
      onMissed: ({ nodeId, reason }) => missed.push(`${nodeId}: ${reason}`),
    })
    for await (const some of entries) {
      for (const { nodeId, data } of some) seen.push(`${nodeId} ${Buffer.from(data)}`)
    }
  })()
  await waitFor({ what: 'a silence', timeoutMs: 10_000 }, async () => isSilent)
  const turning = setInterval(() => clock.advance(1_000), 1)
  t.teardown(() => clearInterval(turning))
  await reading
  t.same(seen.sort(), [`${badId} hm`, `${goodId} hello`])
  t.same(missed, [`${badId}: node ${badId} has not sent any more logs for 15 seconds`])
})

t.test(
  "a manager reads a node's logs through another manager if it has no connection itself",
  async (t) => {
    const nodes = (['manager', 'manager', 'worker'] as const).map((role, at) => {
      const node = makeMemoryNode(at + 1, role)
      const logs = createNodeLogs({
        ownId: node.id,
        // Followers are not connected to each other until one of them sends a request.
        peers: at === 0 ? { ...node.peers, peer: () => undefined } : node.peers,
        executor: {
          logs: async function* () {
            const { stream, time, data } = line(taskOf(node.id), `of ${role}`)
            yield [{ stream, time, data }]
          },
        },
        managers: () => [nodeIdOf(1), nodeIdOf(2)],
        clock: { ...manualClock(), after: systemClock.after, sleep: async () => {}, randomBytes },
        log: () => {},
      })
      Object.assign(node.requests, logs.nodeHandlers.requests, logs.managerHandlers.requests)
      Object.assign(node.streams, logs.managerHandlers.streams)
      return { ...node, logs }
    })
    const [asker, gateway, worker] = nodes
    if (asker === undefined || gateway === undefined || worker === undefined) return
    await connectNodes(t, asker, gateway)
    await connectNodes(t, worker, gateway)
    const missed: string[] = []
    const entries = asker.logs.read({
      tasks: [gateway, worker].map(({ id }) => ({ id: taskOf(id), nodeId: id })),
      log: { stdout: true, stderr: true, follow: false },
      signal: new AbortController().signal,
      isAsked: () => true,
      isAlive: () => true,
      onMissed: ({ reason }) => missed.push(reason),
    })
    const seen: string[] = []
    for await (const some of entries) {
      for (const { nodeId, data } of some) seen.push(`${nodeId} ${Buffer.from(data)}`)
    }
    t.same(missed, [])
    t.same(seen.sort(), [`${gateway.id} of manager`, `${worker.id} of worker`])
  },
)

t.test('following the newest lines of all tasks neither skips nor repeats a line', async (t) => {
  const node = makeMemoryNode(1, 'manager')
  const second = (at: number): string => `2026-01-01T00:00:0${at}.000000001Z`
  const written: Record<string, number[]> = { quiet: [1], loud: [2, 3, 4], new: [] }
  const asked: unknown[] = []
  const logs = createNodeLogs({
    ownId: node.id,
    peers: node.peers,
    managers: () => [node.id],
    log: () => {},
    executor: {
      logs: async function* (id, { follow, sinceMs = 0, tail = 99 }) {
        if (follow) asked.push([id, sinceMs % 60_000])
        const lines = (written[id] ?? []).filter((at) => Date.parse(second(at)) >= sinceMs)
        yield lines.slice(-tail).map((at) => ({ ...line(id, `${id} ${at}`), time: second(at) }))
        // These lines are written between the two reads.
        if (!follow) Object.assign(written, { quiet: [1, 5], new: [6] })
      },
    },
    clock: { ...manualClock(), sleep: async () => {}, randomBytes },
  })
  const entries = logs.read({
    tasks: Object.keys(written).map((id) => ({ id: id as TaskId, nodeId: node.id })),
    log: { stdout: true, stderr: true, follow: true, tail: 2 },
    signal: new AbortController().signal,
    onMissed: () => t.fail('missed'),
    isAsked: () => true,
    isAlive: () => true,
  })
  const seen: string[] = []
  for await (const some of entries) seen.push(...some.map(({ data }) => `${Buffer.from(data)}`))
  t.same(seen.slice(0, 2), ['loud 3', 'loud 4'])
  t.same(seen.slice(2).sort(), ['new 6', 'quiet 5'])
  t.same(asked, [
    ['quiet', 1_000],
    ['loud', 4_000],
    ['new', 1_000],
  ])
})

t.test('a followed node is not asked while it is down, and is read when it returns', async (t) => {
  const { id, peers } = makeMemoryNode(1, 'manager')
  const events: string[] = []
  const logs = createNodeLogs({
    ownId: id,
    peers,
    managers: () => [id],
    log: () => {},
    executor: {
      logs: async function* () {
        yield [line(taskOf(id), 'back')]
      },
    },
    clock: { ...manualClock(), sleep: async () => void events.push('pause'), randomBytes },
  })
  const entries = logs.read({
    tasks: [{ id: taskOf(id), nodeId: id }],
    log: { stdout: true, stderr: true, follow: true },
    signal: new AbortController().signal,
    onMissed: () => events.push('missed'),
    isAsked: () => events.length === 3,
    isAlive: () => true,
  })
  for await (const some of entries) events.push(...some.map(({ data }) => `${Buffer.from(data)}`))
  t.same(events, ['missed', 'pause', 'pause', 'back'])
})
