// Tests the commands that join nodes and rotate node and cluster keys, and their warnings.

import t from 'tap'
import { type ClusterId, makeId, type NodeId } from '../../../core/base/id.ts'
import { limits } from '../../../core/base/limits.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import type { Command, CommandAnswer } from '../../../core/command/command.ts'
import { runCommand } from '../../../core/command/run.ts'
import { tableOf } from '../../../core/dispatch/table.ts'
import type { Cluster } from '../../../core/object/cluster.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import type { Node, NodeRole } from '../../../core/object/node.ts'
import { clusterName } from '../../../core/store/cluster-name.ts'
import type { Draft } from '../../../core/store/draft.ts'
import { requireLevel } from '../../../core/store/level.ts'
import { Store } from '../../../core/store/store.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const key = (first: number): Uint8Array => new Uint8Array(32).fill(first)

interface Refusal {
  readonly code: string
  readonly message: string
}

/** A cluster with one manager, in which each command is committed immediately. */
class TestCluster {
  readonly #store = new Store()
  readonly #random = numberedRandom(3)
  #index = 0

  constructor() {
    this.run({
      type: 'cluster.init',
      clusterId: makeId<ClusterId>(this.#random),
      spec: defaultClusterSpec,
      key: { publicKey: key(100), privateKey: key(200) },
      joinSecrets: { worker: 'w', manager: 'm' },
      node: {
        id: nodeIdOf(1),
        keys: { worker: key(1), manager: key(11) },
        address: '10.0.0.1',
        managerAddress: '10.0.0.1:2377',
        availability: 'active',
      },
      defaultAddressPool: ['10.0.0.0/8'],
      subnetSize: 24,
      dataPathPort: 2377,
    })
  }

  run(command: Command): CommandAnswer {
    const context = { random: this.#random, hasQuorumWithout: () => true }
    return this.write((draft) => runCommand(draft, command, context))
  }

  write<T>(act: (draft: Draft) => T): T {
    this.#index++
    const draft = this.#store.draft({ index: this.#index, nowMs: 1_000 })
    const answer = act(draft)
    this.#store.propose(this.#index, draft.changes())
    this.#store.apply(this.#index, draft.changes())
    return answer
  }

  join(number: number, role: NodeRole, agent: { stateLevel?: number } = {}): CommandAnswer {
    const manager = role === 'manager' ? { manager: key(number + 10) } : {}
    return this.run({
      ...agent,
      type: 'node.join',
      id: nodeIdOf(number),
      role,
      keys: { worker: key(number), ...manager },
      ...(role === 'manager' ? { managerAddress: `10.0.0.${number}:2377` } : {}),
      address: `10.0.0.${number}`,
      availability: 'active',
    })
  }

  /** Simulates the node opening its session and reporting a manager key. */
  describe(number: number, agent: { manager?: number; stateLevel?: number } = {}): CommandAnswer {
    const { manager = number + 10, ...known } = agent
    return this.run({
      type: 'node.describe',
      id: nodeIdOf(number),
      address: `10.0.0.${number}`,
      description: {
        hostname: `n${number}`,
        platform: { architecture: 'x86_64', os: 'linux' },
        resources: { nanoCpus: 1, memoryBytes: 1, generic: [] },
        engine: { version: '1', labels: {}, plugins: [] },
        runtime: 'docker',
        agentVersion: '0.1.0',
        ...known,
      },
      manager: { key: key(manager), address: `10.0.0.${number}:2377` },
    })
  }

  get name(): string {
    return clusterName(this.#store.newest)
  }

  setRole(number: number, role: NodeRole): CommandAnswer {
    const { id, version, spec } = this.node(number)
    return this.run({ type: 'node.update', id, version, spec: { ...spec, role } })
  }

  node(number: number): Node {
    const node = this.#store.committed.get('node', nodeIdOf(number))
    if (node === undefined) throw new Error(`no node ${number}`)
    return node
  }

  row(number: number): unknown {
    const table = tableOf(this.#store.committed, this.#index)
    return table?.rows.find(({ id }) => id === nodeIdOf(number))
  }

  cluster(): Cluster {
    const cluster = this.#store.committed.cluster()
    if (cluster === undefined) throw new Error('no cluster')
    return cluster
  }
}

t.test('a join is rejected when the member table is full', async (t) => {
  const desk = new TestCluster()
  desk.join(2, 'worker')
  const worker = desk.node(2)
  desk.write((draft) => {
    for (let number = 3; number < limits.nodesMax; number++)
      draft.put<Node>({ ...worker, id: nodeIdOf(1_000 + number) })
  })
  desk.join(3, 'worker')
  const refusal = { code: 'resource-exhausted', message: /at most 20000 nodes; .*agent node rm/ }
  t.throws(() => desk.join(4, 'worker'), refusal)
  t.equal(
    desk.join(3, 'worker').id,
    nodeIdOf(3),
    'a node may repeat a join whose response was lost',
  )
})

t.test('an even number of managers, or more than seven, produces a warning', async (t) => {
  const desk = new TestCluster()
  const two = 'A cluster with 2 managers cannot tolerate a manager failure. Add a third manager.'
  const even = (count: number): string =>
    `A cluster with ${count} managers tolerates no more manager failures than a cluster with ${count - 1}. Use an odd number of managers.`
  const many = (count: number): string =>
    `The cluster has ${count} managers, and more than 7 slow down every change. Use 3 or 5 managers.`
  for (const [number, want] of [
    [2, [two]],
    [3, []],
    [4, [even(4)]],
    [5, []],
    [6, [even(6)]],
    [7, []],
    [8, [even(8), many(8)]],
    [9, [many(9)]],
  ] as const) {
    t.same(desk.join(number, 'manager').warnings, want, `${number} managers`)
  }
  t.same(desk.join(10, 'worker').warnings, [], 'adding a worker produces no warning')
  t.same(desk.setRole(9, 'worker').warnings, [even(8), many(8)], 'demoted')
  t.same(desk.setRole(10, 'manager').warnings, [many(9)], 'promoted')
})

t.test('a node can change its keys only by presenting its current keys', async (t) => {
  const desk = new TestCluster()
  desk.join(2, 'manager')
  desk.join(3, 'worker')
  const rekey = (number: number, change: Pick<Command & { type: 'node.rekey' }, 'from' | 'keys'>) =>
    desk.run({ type: 'node.rekey', id: nodeIdOf(number), ...change })
  const next = { from: { worker: key(3) }, keys: { worker: key(33) } }
  rekey(3, next)
  t.match(desk.row(3), { keys: { worker: key(33) }, generation: 1, rotation: 1 })
  const before = desk.node(3)
  rekey(3, next)
  t.same(desk.node(3), before, 'repeating the command changes nothing')
  for (const [what, number, change] of [
    ['an old key', 3, { from: { worker: key(3) }, keys: { worker: key(34) } }],
    ['no key of it', 2, { from: { worker: key(9) }, keys: { worker: key(22) } }],
    [
      "a worker's key for that of a manager",
      2,
      { from: { worker: key(2) }, keys: { worker: key(22), manager: key(32) } },
    ],
    [
      'a manager that it is not',
      3,
      { from: { worker: key(33), manager: key(1) }, keys: { worker: key(35), manager: key(36) } },
    ],
  ] as const) {
    t.throws(() => rekey(number, change), { code: 'conflict' }, what)
  }
  const both = { worker: key(22), manager: key(32) }
  rekey(2, { from: { worker: key(2), manager: key(12) }, keys: both })
  t.same(desk.node(2).keys, both)
  rekey(2, { from: { worker: key(22) }, keys: { worker: key(42) } })
  t.match(desk.row(2), {
    role: 'manager',
    keys: { worker: key(42), manager: key(32) },
    rotation: 2,
  })
  t.equal(desk.node(2).memberId, nodeIdOf(2), 'the Raft member ID is unchanged')
  t.throws(() => rekey(7, next), { code: 'not-found' })
})

t.test("a session can set a manager's first key, but cannot replace it", async (t) => {
  const desk = new TestCluster()
  desk.join(2, 'worker')
  desk.setRole(2, 'manager')
  desk.describe(2)
  t.same(desk.node(2).keys, { worker: key(2), manager: key(12) })
  desk.describe(2, { manager: 66 })
  t.same(
    desk.node(2).keys.manager,
    key(12),
    "a thief with a locked manager's disk cannot set a new key",
  )
})

t.test('a new state level is used only when all managers support it', async (t) => {
  const desk = new TestCluster()
  const store = (): void => desk.write((draft) => requireLevel(draft, 2))
  const behind = (names: string): Refusal => ({
    code: 'failed-precondition',
    message: `not all managers support this feature (state version 2): upgrade the agent of ${names}, then try again`,
  })
  desk.join(2, 'manager')
  desk.join(3, 'worker')
  t.throws(
    store,
    behind(`${nodeIdOf(1)}, ${nodeIdOf(2)}`),
    'managers that have not reported a level count as old',
  )
  for (const number of [1, 2, 3]) desk.describe(number)
  t.throws(store, behind('n1 (0.1.0), n2 (0.1.0)'))
  desk.describe(1, { stateLevel: 2 })
  t.throws(store, behind('n2 (0.1.0)'))
  t.equal(desk.cluster().stateLevel, undefined)
  desk.describe(2, { stateLevel: 3 })
  store()
  t.equal(desk.cluster().stateLevel, 2, 'a worker may be older')
  const { version } = desk.cluster()
  store()
  desk.write((draft) => requireLevel(draft, 1))
  t.equal(desk.cluster().version, version, 'the level is written only once')
})

t.test("an agent below the cluster's state level cannot be a manager", async (t) => {
  const desk = new TestCluster()
  desk.join(2, 'worker')
  desk.join(3, 'manager', { stateLevel: 2 })
  for (const number of [1, 2, 3]) desk.describe(number, number === 2 ? {} : { stateLevel: 2 })
  desk.write((draft) => requireLevel(draft, 2))
  const fault = (name: string): string =>
    `${name} is too old to be a manager (it supports state version 1, but the cluster uses 2): upgrade it first, or use it as a worker`
  const refusal = (name: string): Refusal => ({
    code: 'failed-precondition',
    message: fault(name),
  })
  t.throws(() => desk.setRole(2, 'manager'), refusal('the agent of n2 (0.1.0)'), 'promoted')
  t.throws(() => desk.join(4, 'manager'), refusal('this agent'), 'joining')
  desk.join(4, 'worker')
  desk.join(5, 'manager', { stateLevel: 2 })

  // The node's agent is downgraded before it starts as a manager.
  desk.describe(2, { stateLevel: 2 })
  desk.setRole(2, 'manager')
  desk.describe(2)
  t.match(desk.node(2), { memberId: undefined, keys: { manager: undefined } })
  t.same(desk.node(2).status.message, fault('the agent of n2 (0.1.0)'))
  desk.describe(2, { stateLevel: 2 })
  t.match(desk.node(2), { memberId: nodeIdOf(2), status: { message: undefined } })

  desk.describe(3)
  t.equal(
    desk.node(3).status.message,
    fault('the agent of n3 (0.1.0)'),
    'a manager that was downgraded while offline gets a status message',
  )
  t.equal(
    desk.node(3).memberId,
    nodeIdOf(3),
    'it keeps its member ID, so that it can resume after an upgrade',
  )
})

t.test('an unknown command from a newer version is rejected without a crash', async (t) => {
  const desk = new TestCluster()
  for (const type of ['node.paint', 'toString']) {
    t.throws(() => desk.run({ type } as unknown as Command), {
      code: 'unimplemented',
      message: `the leader does not support the command ${type}; upgrade its agent`,
    })
  }
})

t.test('node.forget removes a node that never sent its description', async (t) => {
  const desk = new TestCluster()
  desk.join(2, 'worker')
  const id: NodeId = nodeIdOf(2)
  desk.run({ type: 'node.forget', id })
  t.throws(() => desk.node(2), 'it is gone')
})

t.test(
  'rotating the cluster key keeps the former keys, unless the rotation is unsigned',
  async (t) => {
    const desk = new TestCluster()
    const signature = (first: number): Uint8Array => new Uint8Array(64).fill(first)
    const rotate = (first: number, by?: Uint8Array): void => {
      const { version, spec } = desk.cluster()
      const nextKey = {
        key: { publicKey: key(first), privateKey: key(first) },
        ...(by === undefined ? {} : { signature: by }),
      }
      desk.run({
        type: 'cluster.update',
        version,
        spec,
        rotate: {},
        nextKey,
        freshUnlockKey: key(0),
        isUnlockKeyRotated: false,
      })
    }
    const { joinSecrets } = desk.cluster()
    rotate(101, signature(1))
    rotate(102, signature(2))
    const { key: present, formerKeys } = desk.cluster()
    t.same(present.publicKey, key(102))
    t.same(formerKeys, [
      { publicKey: key(100), signature: signature(1) },
      { publicKey: key(101), signature: signature(2) },
    ])
    t.same(desk.cluster().joinSecrets, joinSecrets, 'the join secrets are unchanged')
    for (let first = 103; first < 103 + limits.formerKeysMax; first++) rotate(first, signature(3))
    t.equal(desk.cluster().formerKeys?.length, limits.formerKeysMax)
    t.same(desk.cluster().formerKeys?.[0]?.publicKey, key(102), 'the oldest key is dropped first')
    rotate(150)
    t.same(desk.cluster().formerKeys, [], 'no former key is kept after a compromise')
  },
)

t.test('the cluster keeps its name when its first node is removed', async (t) => {
  const desk = new TestCluster()
  const name = desk.name
  for (const number of [2, 3]) desk.join(number, 'manager')
  desk.setRole(1, 'worker')
  desk.run({ type: 'node.remove', id: nodeIdOf(1), force: true })
  desk.setRole(2, 'worker')
  t.equal(desk.name, name)
})
