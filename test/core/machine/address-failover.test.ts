// Tests that no two containers ever share an address, while nodes are lost and return, services are
// created, updated and removed, and leaders change or are disconnected.
//
// The test tracks the containers itself, regardless of what the managers believe. A container
// exists from the assignment of its task to a connected node until that node reports that the
// container has stopped.

import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NetworkId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import type { Command, CommandAnswer } from '../../../core/command/command.ts'
import type { NetworkSpec } from '../../../core/object/network.ts'
import type { Task, TaskReport, TaskState } from '../../../core/object/task.ts'
import type { View } from '../../../core/store/view.ts'
import { SeveralManagers } from './support/several-managers.ts'
import { plainNetwork } from './support/small-cluster.ts'

const managers = ['m1', 'm2', 'm3']
const workers = ['w1', 'w2', 'w3', 'w4']

interface Container {
  readonly nodeId: string
  readonly addresses: readonly string[]
}

function networkSpec(name: string, subnet?: string): NetworkSpec {
  return {
    name,
    labels: {},
    driver: { name: 'overlay', options: {} },
    ipv6: false,
    internal: false,
    attachable: true,
    ingress: false,
    ipam: {
      driver: { name: 'default', options: {} },
      configs: subnet === undefined ? [] : [{ subnet }],
    },
  }
}

class Story {
  readonly made = new SeveralManagers(managers)
  readonly random = numberedRandom(11)
  readonly containers = new Map<TaskId, Container>()
  readonly lost = new Set<string>()
  readonly networks: NetworkId[] = []
  /** Every address that was ever assigned, as "task network address". */
  readonly given = new Set<string>()
  leaders = 0
  #leader = ''

  get view(): View {
    return this.made.leader().machine.view
  }

  /** Returns the response or the error. Retries the command if no leader attempted it. */
  submit(command: Command): CommandAnswer | CodedError {
    for (let round = 0; ; round++) {
      const { id } = this.#wait()
      const request = this.made.post(id, command)
      this.pass(100)
      const answer = this.made.answer(id, request)
      if (answer === undefined) throw new Error(`${command.type} was not answered`)
      const isUntried = answer instanceof CodedError && answer.detail['isUntried'] === true
      if (!isUntried || round === 50) return answer
    }
  }

  pick<Item>(items: readonly Item[]): Item | undefined {
    return items.length === 0 ? undefined : items[below(this.random, items.length)]
  }

  /** Changes the leader, either by transferring leadership or by disconnecting the leader. */
  changeLeader(): void {
    const { id } = this.#wait()
    if (below(this.random, 2) === 0) this.made.handOver(id)
    else this.made.manager(id).isCut = true
    this.pass(2_000)
    this.made.manager(id).isCut = false
    this.pass(1_000)
    this.#wait()
  }

  /** Advances time. Connected nodes send heartbeats and open sessions with each new leader. */
  pass(ms: number): void {
    for (let passedMs = 0; passedMs < ms; passedMs += 100) {
      this.made.advance(100)
      const leader = this.#ready()
      if (leader === undefined) continue
      for (const id of workers) {
        if (this.lost.has(id)) continue
        const nodeId = asId<NodeId>(id)
        this.made.tell(leader, (nowMs) => ({ type: 'heard', nowMs, nodeId }))
      }
    }
  }

  /** Opens a node's session with the leader, reporting the node's tasks and description. */
  open(leader: string, id: string): void {
    const nodeId = asId<NodeId>(id)
    const atMs = this.made.nowMs
    const reports = [...this.containers]
      .filter(([, container]) => container.nodeId === id)
      .map(([taskId]) => ({
        id: taskId,
        status: { state: 'running', atMs, message: 'started' } as const,
      }))
    this.made.tell(leader, (nowMs) => ({
      type: 'sessionOpened',
      nowMs,
      nodeId,
      incarnation: id,
      isLocal: false,
      reports,
      address: '192.168.0.9',
      description: {
        hostname: id,
        platform: { architecture: 'x86_64', os: 'linux' },
        resources: { nanoCpus: 64e9, memoryBytes: 64 * 2 ** 30, generic: [] },
        engine: { version: '1', labels: {}, plugins: [] },
        runtime: 'docker',
        agentVersion: '1',
        network: plainNetwork,
      },
    }))
  }

  /** Reconnects a node to the current leader. */
  reopen(id: string): void {
    this.open(this.#wait().id, id)
    this.pass(100)
  }

  /** Makes each connected node run its assigned tasks and report their states. */
  work(failing = 0): void {
    for (const id of workers) {
      if (this.lost.has(id)) continue
      const reports = this.view
        .tasksOfNode(asId<NodeId>(id))
        .flatMap((task) => this.#work(task, below(this.random, 100) < failing))
      if (reports.length > 0) this.report(id, reports)
    }
  }

  report(id: string, reports: readonly TaskReport[]): void {
    this.submit({ type: 'tasks.report', nodeId: asId<NodeId>(id), reports })
  }

  #work(task: Task, isFailing: boolean): readonly TaskReport[] {
    const { state } = task.status
    const isWanted = task.desiredState === 'running' || task.desiredState === 'ready'
    const lives = this.containers.has(task.id)
    if (state === 'orphaned') {
      if (!lives) return []
      if (isWanted) return [this.#say(task, 'running')]
      this.containers.delete(task.id)
      return [this.#say(task, 'shutdown')]
    }
    if (['pending', 'failed', 'shutdown', 'rejected', 'complete'].includes(state)) return []
    if (!isWanted || isFailing) {
      this.containers.delete(task.id)
      return [this.#say(task, isWanted ? 'failed' : 'shutdown')]
    }
    if (!lives) {
      const addresses = task.networks.flatMap(({ networkId, addresses: own }) =>
        own.map((address) => `${networkId} ${address}`),
      )
      this.containers.set(task.id, { nodeId: String(task.nodeId), addresses })
      for (const address of addresses) this.given.add(`${task.id} ${address}`)
    }
    const next = task.desiredState === 'running' ? 'running' : 'ready'
    return state === next ? [] : [this.#say(task, next)]
  }

  #say({ id }: Task, state: TaskState): TaskReport {
    return { id, status: { state, atMs: this.made.nowMs, message: state } }
  }

  /** Throws if an address has two owners. */
  check(): void {
    const owners = new Map<string, string>()
    const own = (key: string, owner: string): void => {
      const other = owners.get(key)
      if (other !== undefined) throw new Error(`${key} is of ${other} and of ${owner}`)
      owners.set(key, owner)
    }
    for (const [id, { addresses }] of this.containers) for (const key of addresses) own(key, id)
    for (const network of this.view.all('network')) {
      for (const { gateway, subnet = '' } of network.ipam) {
        own(`${network.id} ${gateway}/${subnet.split('/')[1]}`, 'the gateway')
      }
    }
    for (const { id, endpoint } of this.view.all('service')) {
      for (const { networkId, address } of endpoint.virtualIps) own(`${networkId} ${address}`, id)
    }
    for (const { id, networkId, addresses } of this.view.all('attachment')) {
      for (const address of addresses) own(`${networkId} ${address}`, id)
    }
  }

  /** Returns the leader's ID. Opens the sessions of all connected nodes if the leader is new. */
  #ready(): string | undefined {
    const found = managers
      .map((id) => this.made.manager(id))
      .find(({ machine, isCut }) => machine.isReady && !isCut)
    if (found !== undefined && found.id !== this.#leader) {
      this.leaders += 1
      this.#leader = found.id
      for (const id of workers) if (!this.lost.has(id)) this.open(found.id, id)
    }
    return found?.id
  }

  #wait(): { readonly id: string } {
    for (let round = 0; round < 200; round++) {
      const id = this.#ready()
      if (id !== undefined) return { id }
      this.made.advance(100)
    }
    throw new Error('nobody leads')
  }
}

const nothing = { labels: {}, update: { parallelism: 0, monitorNs: 0 } }

function doOne(story: Story, round: number): void {
  const { view } = story
  const service = story.pick(view.all('service'))
  switch (below(story.random, 8)) {
    case 0: {
      const networks = story.networks
        .filter(() => below(story.random, 2) === 0)
        .map((target) => ({ target }))
      story.submit({
        type: 'service.create',
        spec: {
          ...nothing,
          name: `s${round}`,
          mode: { type: 'replicated', replicas: 1 + below(story.random, 60) },
          task: { container: { image: 'a' }, networks, forceUpdate: 0 },
        },
      })
      return
    }
    case 1:
      if (service !== undefined && view.count('service') > 4) {
        story.submit({ type: 'service.remove', id: service.id })
      }
      return
    case 2:
    case 3: {
      if (service === undefined) return
      const { id, version, spec } = service
      const replicas = below(story.random, 60)
      const forceUpdate = spec.task.forceUpdate + 1
      story.submit({
        type: 'service.update',
        id,
        version,
        rollback: false,
        spec: {
          ...spec,
          mode: { type: 'replicated', replicas },
          task: { ...spec.task, forceUpdate },
        },
      })
      return
    }
    case 4: {
      const id = story.pick(workers)
      if (id === undefined || story.lost.has(id) || story.lost.size > 1) return
      story.lost.add(id)
      return
    }
    case 5: {
      const id = story.pick([...story.lost])
      if (id === undefined) return
      story.lost.delete(id)
      story.reopen(id)
      return
    }
    case 6: {
      const networkId = story.pick(story.networks)
      const nodeId = asId<NodeId>(story.pick(workers) ?? '')
      const attachment = story.pick(view.all('attachment'))
      if (attachment !== undefined && below(story.random, 2) === 0) {
        const { id } = attachment
        story.submit({ type: 'attachment.remove', nodeId: attachment.nodeId, id })
      } else if (networkId !== undefined) {
        const [containerId, name] = [`c${round}`, `c${round}`]
        story.submit({
          type: 'attachment.create',
          nodeId,
          networkId,
          containerId,
          name,
          aliases: [],
        })
      }
      return
    }
    default:
      if (round % 2 === 0) story.changeLeader()
  }
}

t.test('no address is assigned twice across many leader changes', async (t) => {
  const story = new Story()
  for (const id of workers) {
    story.submit({
      type: 'node.join',
      id: asId<NodeId>(id),
      role: 'worker',
      keys: { worker: new Uint8Array(32) },
      address: '192.168.0.9',
      availability: 'active',
    })
    story.reopen(id)
  }
  for (const [name, subnet] of [
    ['wide', undefined],
    ['narrow', '10.77.0.0/25'],
    ['tiny', '10.78.0.0/28'],
  ] as const) {
    const answer = story.submit({ type: 'network.create', spec: networkSpec(name, subnet) })
    if (answer instanceof CodedError) throw answer
    story.networks.push(asId<NetworkId>(answer.id))
  }
  for (let round = 0; round < 320; round++) {
    doOne(story, round)
    story.work(10)
    story.check()
    story.pass(200)
    story.work()
    story.check()
  }
  t.comment(`${story.given.size} addresses assigned, ${story.leaders} leaders`)
  t.ok(story.given.size > 2_000, `${story.given.size} addresses`)
  t.ok(story.leaders > 5, `${story.leaders} leader changes`)
})
