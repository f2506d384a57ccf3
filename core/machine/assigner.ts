// Sends each node that has a session its assignments: first the complete assignments, and then the
// changes. If a change cannot be computed because of a bug, the nodes keep their last assignments
// until the feeds have been built again from the committed state.

import type { Bugs } from '../base/bugs.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId } from '../base/id.ts'
import { keptStacksOn } from '../control/fleet/restore.ts'
import { isFrozenOn } from '../control/version/node-version.ts'
import { assignmentChanges, completeAssignments } from '../dispatch/assignments.ts'
import { assignmentsWhenLocked, changesOffline } from '../dispatch/files.ts'
import { HostFeed } from '../dispatch/hosts.ts'
import type { MeshChange } from '../dispatch/mesh.ts'
import { completeMesh, meshChanges } from '../dispatch/mesh-changes.ts'
import { StartBatch } from '../dispatch/overlay-batch.ts'
import { OverlayTable } from '../dispatch/overlay-table.ts'
import type { Assignments } from '../dispatch/protocol.ts'
import { orderChanges, orderOf } from '../dispatch/upgrade-orders.ts'
import { nodeName, type OutsideAddress } from '../object/node.ts'
import { upgradeId } from '../object/upgrade.ts'
import type { Applied } from '../store/change.ts'
import {
  announcedDomainOf,
  changesOutsideAddresses,
  outsideAddressesOf,
} from '../store/outside-addresses.ts'
import { isKept } from './kept-stacks.ts'
import type { ManagerContext } from './manager-context.ts'
import { noChange, PathFeed } from './path-feed.ts'
import type { Retries, Work } from './retries.ts'
import { OrderFeed } from './volume/order-feed.ts'

/** Each feed remembers one part of what the nodes were sent. */
interface Feeds {
  readonly overlay: OverlayTable
  readonly starts: StartBatch
  readonly hosts: HostFeed
  readonly paths: PathFeed
  readonly storage: OrderFeed
  outsideAddresses: readonly OutsideAddress[]
  nodeDomain: string | undefined
}

export class Assigner {
  readonly #context: ManagerContext
  readonly #retries: Retries
  readonly #open = new Set<NodeId>()
  /** The locked managers that have an open session. They receive no secrets. */
  readonly #locked = new Set<NodeId>()
  /** The nodes that wait for their complete assignments. */
  readonly #outdated = new Set<NodeId>()
  /** The stacks to keep, as last sent to each frozen box. */
  readonly #kept = new Map<NodeId, readonly string[]>()
  /** Set only on the leader. */
  #feeds: Feeds | undefined
  /** True if the feeds may have missed a change. */
  #isStale = false
  /**
   * The complete mesh at one log index. The mesh is cached because every node requests it after a
   * change of leader.
   */
  #mesh: { readonly index: number; readonly whole: MeshChange } | undefined
  /** The time of the latest change, for the bug reports of the feeds. */
  #nowMs = 0
  readonly #rebuild: Work = {
    subject: 'the assignments of nodes',
    run: (nowMs) => this.#buildFeeds(nowMs),
  }
  /** A feed leaves out an object that throws, and the next rebuild tries that object again. */
  readonly #bugs: Bugs = {
    report: (subject, error) => {
      this.#context.bugs.report(subject, error)
      this.#retries.postpone(this.#rebuild, this.#nowMs)
    },
  }

  constructor(context: ManagerContext, retries: Retries) {
    this.#context = context
    this.#retries = retries
  }

  /** The time at which `follow` has delayed changes to send. */
  get wakeAtMs(): number {
    return this.#isStale ? Infinity : (this.#feeds?.starts.wakeAtMs ?? Infinity)
  }

  /** Called when this manager becomes the leader. */
  begin(nowMs: number): void {
    this.#retries.attempt(this.#rebuild, nowMs)
  }

  end(): void {
    for (const nodes of [this.#open, this.#locked, this.#outdated]) nodes.clear()
    this.#kept.clear()
    this.#feeds = undefined
    this.#mesh = undefined
  }

  open(nodeId: NodeId, { isLocked }: { readonly isLocked: boolean }, nowMs: number): void {
    this.#open.add(nodeId)
    if (isLocked) this.#locked.add(nodeId)
    else this.#locked.delete(nodeId)
    this.#assignAll(nodeId, nowMs)
  }

  isOpen(nodeId: NodeId): boolean {
    return this.#open.has(nodeId)
  }

  isLocked(nodeId: NodeId): boolean {
    return this.#locked.has(nodeId)
  }

  close(nodeId: NodeId): void {
    for (const nodes of [this.#open, this.#locked, this.#outdated]) nodes.delete(nodeId)
    this.#feeds?.overlay.close(nodeId)
  }

  /** Sends each node the assignment changes that result from changes to the store. */
  follow(applied: readonly Applied[], nowMs: number): void {
    if (this.#feeds === undefined || this.#isStale) return
    this.#nowMs = nowMs
    try {
      this.#assignChanges(this.#feeds, applied, nowMs)
    } catch (error) {
      this.#isStale = true
      this.#bugs.report(this.#rebuild.subject, error)
    }
  }

  #buildFeeds(nowMs: number): void {
    const [{ committed }, bugs] = [this.#context.store, this.#bugs]
    this.#nowMs = nowMs
    this.#isStale = true
    this.#feeds = {
      overlay: new OverlayTable(committed),
      starts: new StartBatch(committed),
      hosts: new HostFeed(committed, bugs),
      paths: new PathFeed(() => committed),
      storage: new OrderFeed(committed, { bugs, previous: this.#feeds?.storage }),
      outsideAddresses: outsideAddressesOf(committed),
      nodeDomain: announcedDomainOf(committed),
    }
    this.#isStale = false
    for (const nodeId of this.#open) this.#assignAll(nodeId, nowMs)
  }

  #assignChanges(feeds: Feeds, applied: readonly Applied[], nowMs: number): void {
    const due = feeds.starts.take(applied, this.#open.size, nowMs)
    const parts = {
      overlay: feeds.overlay.take(due),
      mesh: meshChanges(this.#context.store.committed, due),
      sites: feeds.hosts.take(applied, this.#open),
    }
    for (const [nodeId, question] of feeds.paths.take(applied, this.#open)) {
      this.#assign(nodeId, question)
    }
    for (const [nodeId, change] of orderChanges(applied)) {
      if (this.#open.has(nodeId)) this.#assign(nodeId, change)
    }
    if (changesOutsideAddresses(applied)) this.#shareAddresses(feeds)
    const nodeDomain = announcedDomainOf(this.#context.store.committed)
    if (nodeDomain !== undefined && nodeDomain !== feeds.nodeDomain)
      for (const nodeId of this.#open) this.#assign(nodeId, { ...noChange, nodeDomain })
    feeds.nodeDomain = nodeDomain
    for (const { before, after } of applied) {
      if (before?.kind !== 'node' || after?.kind !== 'node' || !this.#open.has(after.id)) continue
      const { labels } = after.spec
      if (!equal(before.spec.labels, labels)) this.#assign(after.id, { ...noChange, labels })
    }
    const storage = feeds.storage.take(applied)
    if (changesOffline(applied)) {
      // The setting that decides which secrets may be stored on disk has changed. Incremental
      // assignments cannot express this change, so all assignments are sent again. Such a change is
      // rare.
      for (const nodeId of this.#open) this.#assignAll(nodeId, nowMs)
      return
    }
    const { committed } = this.#context.store
    const isOfHolds = applied.some(
      ({ before }) => before?.kind === 'service' || before?.kind === 'node',
    )
    const thawed = [...(isOfHolds ? this.#kept : [])].flatMap(([id, stacks]) =>
      this.#open.has(id) && !equal(stacks, keptStacksOn(committed, id)) ? id : [],
    )
    for (const nodeId of thawed) this.#assignAll(nodeId, nowMs)
    const isOpen = (id: NodeId): boolean => this.#open.has(id) && !thawed.includes(id)
    for (const [nodeId, changes] of assignmentChanges(committed, applied, isOpen, parts)) {
      this.#assign(nodeId, changes)
    }
    // The orders follow the tasks, so a node that has an order also has the tasks' current labels.
    for (const [nodeId, orders] of storage) {
      if (isOpen(nodeId)) this.#assign(nodeId, { ...noChange, storage: orders })
    }
  }

  #shareAddresses(feeds: Feeds): void {
    const outsideAddresses = outsideAddressesOf(this.#context.store.committed)
    if (equal(outsideAddresses, feeds.outsideAddresses)) return
    feeds.outsideAddresses = outsideAddresses
    for (const nodeId of this.#open) this.#assign(nodeId, { ...noChange, outsideAddresses })
  }

  #assignAll(id: NodeId, nowMs: number): void {
    const name = nodeName(this.#context.store.committed.get('node', id) ?? { id })
    const subject = `the assignments of node ${name}`
    this.#outdated.add(id)
    this.#retries.attempt(
      { key: `assignments ${id}`, subject, run: () => this.#assignComplete(id) },
      nowMs,
    )
  }

  #assignComplete(nodeId: NodeId): void {
    const feeds = this.#feeds
    if (feeds === undefined || this.#isStale || !this.#open.has(nodeId)) return
    const overlay = feeds.overlay.open(nodeId)
    const { committed, appliedIndex: index } = this.#context.store
    if (this.#mesh?.index !== index) this.#mesh = { index, whole: completeMesh(committed) }
    const parts = { overlay, sites: feeds.hosts.complete(nodeId), mesh: this.#mesh.whole }
    const order = orderOf(committed.get('upgrade', upgradeId), nodeId)
    const keptStacks = keptStacksOn(committed, nodeId)
    if (keptStacks.length > 0) this.#kept.set(nodeId, keptStacks)
    else this.#kept.delete(nodeId)
    const { labels = {} } = committed.get('node', nodeId)?.spec ?? {}
    const others = defined({
      labels: Object.keys(labels).length > 0 ? labels : undefined,
      keptStacks: keptStacks.length > 0 ? keptStacks : undefined,
      paths: feeds.paths.complete(nodeId),
      upgrade: order && { order },
      storage: feeds.storage.complete(nodeId),
      outsideAddresses: feeds.outsideAddresses,
      nodeDomain: feeds.nodeDomain,
    })
    const complete = completeAssignments(committed, nodeId, parts)
    // A frozen box that gives up its own tasks must not start the restored ones instead.
    const tasks = complete.tasks.filter(
      (task) =>
        isKept(task, keptStacks) ||
        !isFrozenOn(committed.get('service', task.serviceId) ?? {}, nodeId),
    )
    this.#assign(nodeId, { ...complete, tasks, ...others })
  }

  #assign(nodeId: NodeId, changes: Assignments): void {
    const assignments = this.#locked.has(nodeId) ? assignmentsWhenLocked(changes) : changes
    if (changes.isComplete) this.#outdated.delete(nodeId)
    else if (this.#outdated.has(nodeId)) return
    this.#context.emit({ type: 'assign', nodeId, assignments })
  }
}
