// Collects the resource usage of all nodes into one response. A manager queries the other nodes
// concurrently. It also lists the nodes that are down, are slow, or run a version of Skep that is
// too old. A node that is not a manager reports only its own usage. Nodes are queried only while a
// client is waiting.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import { hasLeft, type Node } from '../../core/object/node.ts'
import type { Task } from '../../core/object/task.ts'
import { trafficProfileLabel } from '../../core/object/traffic-profile.ts'
import { shortId } from '../../core/status/overview.ts'
import { findNode, findService } from '../../core/store/query.ts'
import type { View } from '../../core/store/view.ts'
import type { ClusterCounters } from '../../core/usage/counters.ts'
import type { UsageReport } from '../../core/usage/reading.ts'
import { historyOf } from '../../core/usage/series.ts'
import {
  type Answers,
  countersOf,
  type NamedNode,
  snapshotOf,
  trendsOf,
} from '../../core/usage/summary.ts'
import type { History, ServiceTrends, UsageSnapshot } from '../../core/usage/usage.ts'
import {
  createUsageReader,
  readExcerpt,
  readTotals,
  readTrends,
  type UsageRequest,
} from '../../net/wire/usage-messages.ts'
import type { NodeStreams } from '../peers/node-streams.ts'
import { type NodeAnswer, NodeWatch, noAnswerYet } from './node-watch.ts'
import { type Recorder, type RecorderOptions, reportEveryMs } from './recorder.ts'
import { SharedFeed } from './shared-feed.ts'
import { requestUsage, tooOldReason } from './usage-streams.ts'

export interface ClusterUsageOptions extends Pick<RecorderOptions, 'running' | 'clock'> {
  /** Receives an exception that no request awaits. */
  readonly fail: (error: unknown) => void
  readonly ownId: NodeId
  readonly hostname: () => string
  /** Returns the cluster state if this node is an unlocked manager. */
  readonly view: () => View | undefined
  readonly streams: Pick<NodeStreams, 'open'>
}

interface KnownNode extends NamedNode {
  readonly isDown: boolean
  /** The number of processors, or 0 if it is not known. */
  readonly cpus: number
}

/** A request, with the functions that obtain its response from this node and from other nodes. */
interface UsageQuery<Report> {
  readonly question: UsageRequest
  readonly own: (signal: AbortSignal) => AsyncIterable<Report>
  /** Creates a function that validates the messages of one stream. */
  readonly reader: () => (message: unknown) => Report
}

interface Round {
  readonly usage: UsageSnapshot
  /** True when every node has responded or timed out. */
  readonly isSettled: boolean
}

/**
 * The maximum wait before streaming clients receive their first usage snapshot. That snapshot
 * covers only the nodes that have responded by then.
 */
const firstRoundMsMax = 2_000
const frequentNodesMax = 20
const down = { reason: 'the node is down' }

export class ClusterUsage {
  readonly #options: ClusterUsageOptions
  readonly #recorder: Recorder
  readonly #feed = new SharedFeed<Round>((publish, signal) => this.#gather(publish, signal))
  readonly #closing = new AbortController()

  constructor(recorder: Recorder, options: ClusterUsageOptions) {
    this.#options = options
    this.#recorder = recorder
  }

  /**
   * Returns the current resource usage, including that of all tasks. The call takes one to five
   * seconds. Throws `unavailable` if the signal aborts.
   */
  async now(signal: AbortSignal): Promise<UsageSnapshot> {
    for await (const round of this.#rounds(signal)) if (round.isSettled) return round.usage
    throw new CodedError(
      'unavailable',
      'the request was canceled before the resource usage arrived',
    )
  }

  /** Yields snapshots until the signal aborts or this node leaves the cluster. */
  async *follow(signal: AbortSignal): AsyncGenerator<UsageSnapshot, void, void> {
    for await (const round of this.#rounds(signal)) yield round.usage
  }

  /**
   * Returns the history of a service. Throws `not-found`, or `bad-request` if the reference is
   * ambiguous.
   */
  async serviceHistory(reference: string, signal: AbortSignal): Promise<History> {
    const view = this.#view()
    // Without the cluster state the name cannot be verified, so an unknown service gets an empty
    // history.
    const service =
      view === undefined
        ? (this.#ownTask(reference)?.serviceName ?? reference)
        : findService(view, reference).spec.name
    return this.#history({ nodes: this.#nodes(), service, signal })
  }

  /**
   * Returns the history of a node. Throws `not-found`, or `bad-request` if the reference is ambiguous.
   */
  async nodeHistory(reference: string, signal: AbortSignal): Promise<History> {
    const view = this.#view()
    const meant = reference === 'self' ? this.#options.ownId : reference
    const nodes =
      view === undefined
        ? this.#nodes().filter(({ id, name }) => [id, shortId(id), name].includes(meant))
        : [this.#known(findNode(view, meant))]
    if (nodes.length > 0) return this.#history({ nodes, signal })
    const text = `node ${reference} not found: this node is not a manager and knows only its own usage`
    throw new CodedError('not-found', text)
  }

  async trends(signal: AbortSignal): Promise<ServiceTrends> {
    const answers = await this.#askOnce(this.#nodes(), signal, {
      question: { type: 'trends' },
      reader: () => readTrends,
      own: () => once(this.#recorder.trends()),
    })
    return trendsOf(answers, { services: this.#services(), atMs: this.#options.clock.nowMs() })
  }

  /**
   * Returns the counters for a Prometheus scrape. It takes at most five seconds, and nodes that do
   * not respond are listed in `missed`.
   */
  async counters(signal: AbortSignal): Promise<ClusterCounters> {
    const answers = await this.#askOnce(this.#nodes(), signal, {
      question: { type: 'totals' },
      reader: () => readTotals,
      own: () => once(this.#recorder.totals()),
    })
    return countersOf(answers, this.#services())
  }

  /**
   * Resolves a service name, ID or ID prefix to a short ID. Throws `not-found`, or `bad-request` if the
   * reference is ambiguous.
   */
  serviceId(reference: string): string {
    const view = this.#view()
    if (view !== undefined) return shortId(findService(view, reference).id)
    return shortId(this.#ownTask(reference)?.serviceId ?? reference)
  }

  /**
   * Reports whether a node responds before the signal aborts. The check works without a leader, and
   * contacts the node even if it is marked as down.
   */
  async isReachable(id: NodeId, signal: AbortSignal): Promise<boolean> {
    const { missed } = await this.#askOnce([{ id, name: id, isDown: false, cpus: 0 }], signal, {
      // Any request works as a reachability check. No service is named "-", so the response to this
      // request is almost empty.
      question: { type: 'history', service: '-' },
      reader: () => () => true,
      own: () => once(true),
    })
    return missed.every(({ Reason }) => Reason === tooOldReason)
  }

  close(): void {
    this.#closing.abort()
  }

  #rounds(signal: AbortSignal): AsyncIterable<Round> {
    return this.#feed.watch(AbortSignal.any([signal, this.#closing.signal]))
  }

  async #gather(publish: (round: Round) => void, signal: AbortSignal): Promise<void> {
    const { clock } = this.#options
    const watches = new Map<NodeId, NodeWatch<UsageReport>>()
    let isMetered = this.#isMetered()
    const show = (isSettled: boolean): void =>
      publish({ isSettled, usage: this.#usage(watches, isMetered) })
    try {
      const settled = this.#watchNodes(watches, isMetered).then(() => true)
      const waited = (ms: number) => Promise.race([settled, clock.sleep(ms, signal)])
      for (let ms = firstRoundMsMax; !(await waited(ms)); ms = reportEveryMs(isMetered)) show(false)
      for (;;) {
        show(true)
        if (isMetered !== this.#isMetered()) {
          isMetered = !isMetered
          closeAll(watches)
        }
        this.#watchNodes(watches, isMetered).catch(this.#options.fail)
        await clock.sleep(reportEveryMs(isMetered), signal)
      }
    } finally {
      closeAll(watches)
    }
  }

  /**
   * Watches the usage reports of each node that is not down. Resolves when every node has responded
   * once or timed out.
   */
  async #watchNodes(
    watches: Map<NodeId, NodeWatch<UsageReport>>,
    isMetered: boolean,
  ): Promise<void> {
    const wanted = new Set(this.#nodes().flatMap(({ id, isDown }) => (isDown ? [] : [id])))
    for (const [id, watch] of watches) {
      if (wanted.delete(id)) watch.resume()
      else {
        watch.close()
        watches.delete(id)
      }
    }
    const inquiry: UsageQuery<UsageReport> = {
      question: { type: 'usage', isMetered },
      reader: createUsageReader,
      own: (signal) => this.#recorder.usage(isMetered, signal),
    }
    for (const id of wanted) watches.set(id, this.#watch(id, inquiry, reportEveryMs(isMetered)))
    await Promise.all([...watches.values()].map(({ settled }) => settled))
  }

  #usage(watches: ReadonlyMap<NodeId, NodeWatch<UsageReport>>, isMetered: boolean): UsageSnapshot {
    const { clock, running } = this.#options
    const view = this.#view()
    const own = new Map(view === undefined ? running().map(({ task }) => [task.id, task]) : [])
    const taskOf = (id: TaskId): Task | undefined => view?.get('task', id) ?? own.get(id)
    return {
      AtMs: clock.nowMs(),
      EveryMs: reportEveryMs(isMetered),
      ...(view === undefined ? { IsAlone: true } : {}),
      ...snapshotOf(answersOf(this.#nodes(), watches), taskOf),
    }
  }

  async #history(asked: {
    readonly nodes: readonly KnownNode[]
    readonly service?: string
    readonly signal: AbortSignal
  }): Promise<History> {
    const { nodes, service, signal } = asked
    const { answered, missed } = await this.#askOnce(nodes, signal, {
      question: { type: 'history', ...defined({ service }) },
      reader: () => readExcerpt,
      own: () => once(this.#recorder.excerpt(service)),
    })
    const excerpts = answered.flatMap(({ report }) => report ?? [])
    const cpus = (service === undefined && nodes[0]?.cpus) || Infinity
    return historyOf(excerpts, { atMs: this.#options.clock.nowMs(), missed, cpus })
  }

  async #askOnce<Report>(
    nodes: readonly KnownNode[],
    signal: AbortSignal,
    inquiry: UsageQuery<Report>,
  ): Promise<Answers<Report>> {
    const asked = nodes.filter(({ isDown }) => !isDown)
    const watches = new Map(asked.map(({ id }) => [id, this.#watch(id, inquiry)]))
    const giveUp = (): void => closeAll(watches)
    signal.addEventListener('abort', giveUp)
    await Promise.all([...watches.values()].map(({ settled }) => settled))
    signal.removeEventListener('abort', giveUp)
    return answersOf(nodes, watches)
  }

  #watch<Report>(nodeId: NodeId, inquiry: UsageQuery<Report>, everyMs?: number): NodeWatch<Report> {
    const { ownId, streams, clock } = this.#options
    const { question, own, reader } = inquiry
    async function* remote(signal: AbortSignal): AsyncGenerator<Report, void, void> {
      const read = reader()
      for await (const message of requestUsage(streams, { nodeId, question, signal })) {
        yield read(message)
      }
    }
    return new NodeWatch({
      reports: nodeId === ownId ? own : remote,
      clock,
      ...defined({ everyMs }),
    })
  }

  /**
   * Returns the cluster state. A manager that has not loaded its log yet is treated like a worker.
   */
  #view(): View | undefined {
    const view = this.#options.view()
    return view?.get('node', this.#options.ownId) === undefined ? undefined : view
  }

  #nodes(): readonly KnownNode[] {
    const { ownId, hostname } = this.#options
    const all = this.#view()?.all('node')
    if (all === undefined) return [{ id: ownId, name: hostname(), isDown: false, cpus: 0 }]
    // A node that has left the cluster is not reported as missing.
    return all.filter((node) => !hasLeft(node)).map((node) => this.#known(node))
  }

  #known({ id, description, status }: Node): KnownNode {
    const isDown = status.state === 'down' && id !== this.#options.ownId
    return {
      id,
      name: description?.hostname ?? id,
      isDown,
      cpus: (description?.resources.nanoCpus ?? 0) / 1e9,
    }
  }

  /** Maps service names to IDs. */
  #services(): ReadonlyMap<string, string> {
    const all = this.#view()?.all('service')
    if (all !== undefined) return new Map(all.map(({ id, spec }) => [spec.name, id]))
    return new Map(this.#options.running().map(({ task }) => [task.serviceName, task.serviceId]))
  }

  #ownTask(service: string): Task | undefined {
    const tasks = this.#options.running().map(({ task }) => task)
    return tasks.find(({ serviceId, serviceName }) =>
      [serviceId, shortId(serviceId), serviceName].includes(service),
    )
  }

  /** Many nodes report as rarely as on metered links, because one manager receives all reports. */
  #isMetered(): boolean {
    const view = this.#view()
    if (view === undefined) return false
    return (
      view.count('node') > frequentNodesMax ||
      view.cluster()?.spec.labels[trafficProfileLabel] === 'metered'
    )
  }
}

function answersOf<Report>(
  nodes: readonly KnownNode[],
  watches: ReadonlyMap<NodeId, NodeWatch<Report>>,
): Answers<Report> {
  const all = nodes.map((node): { node: KnownNode; answer: NodeAnswer<Report> } => ({
    node,
    answer: node.isDown ? down : (watches.get(node.id)?.answer ?? noAnswerYet),
  }))
  return {
    answered: all.flatMap(({ node, answer }) => ('report' in answer ? [{ node, ...answer }] : [])),
    missed: all.flatMap(({ node, answer }) =>
      'reason' in answer ? [{ ID: shortId(node.id), Name: node.name, Reason: answer.reason }] : [],
    ),
  }
}

function closeAll<Report>(watches: Map<NodeId, NodeWatch<Report>>): void {
  for (const watch of watches.values()) watch.close()
  watches.clear()
}

async function* once<T>(value: T | Promise<T>): AsyncGenerator<T, void, void> {
  yield await value
}
