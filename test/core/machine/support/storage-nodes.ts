// Carries out storage orders on the nodes of the small cluster. The decisions come from the agent's
// own planner, and each tick performs one step, so that a fault can hit between any two steps.

import { defined } from '../../../../core/base/defined.ts'
import type { NodeId } from '../../../../core/base/id.ts'
import { decideUpdate } from '../../../../core/machine/volume/order-decisions.ts'
import {
  dropReportMs,
  isPrimaryRecord,
  type LocalVolume,
  nextRecord,
  planOrder,
  planRestored,
  planUnordered,
  recordAfterRegroup,
  recordAfterRound,
  recordFor,
  recordToSetAside,
  type StorageStep,
  type VolumeRecord,
} from '../../../../core/machine/volume/order-steps.ts'
import type { DataIdentity } from '../../../../core/object/volume/data-identity.ts'
import { factsOf, identityToWrite } from '../../../../core/object/volume/data-record.ts'
import { type DataFacts, decideRound } from '../../../../core/object/volume/destruction.ts'
import type {
  CopyOrder,
  DropOrder,
  GroupOrder,
  GroupReport,
  PrimaryOrder,
} from '../../../../core/object/volume/storage-order.ts'
import { reportedFeatures } from '../../../../core/schedule/features.ts'
import { SmallCluster } from './small-cluster.ts'
import { type VolumeContent, weigh } from './volume-disk.ts'

/** A defect that a test gives the nodes, to show that the property notices it. */
export type PlantedFault =
  | 'no-last-round'
  | 'no-set-aside'
  | 'no-lease'
  | 'no-release'
  | 'torn-round'
  | 'no-identity'
  | 'no-weight'
  | 'no-primary-check'

/** The value of a file that a first round has only partly written. */
export const tornValue = -1

type Worker = ReturnType<SmallCluster['worker']>
type Steps<T = void> = Generator<void, T, undefined>

interface Run {
  readonly order: GroupOrder
  readonly isRestored: boolean
  readonly steps: Steps
}

export class StorageNodes {
  readonly cluster = new SmallCluster()
  /** The nodes on which every round fails because the disk is full. */
  readonly full = new Set<string>()
  /** The nodes that the managers reach, but no primary does. */
  readonly unreachable = new Set<string>()
  /** Makes the volumes behave like pinned directories, which a former primary does not delete. */
  areHostDirectories = false
  /** Receives the content of each volume that has reached a copy. */
  onCopied: (content: VolumeContent) => void = () => {}
  /** Is called when a node has decided to delete a copy, which takes a moment. */
  onDropping: (content: VolumeContent | undefined) => void = () => {}
  #serial = 0
  readonly #names: readonly string[]
  readonly #planted: PlantedFault | undefined
  /** The durable records, by host name and volume. */
  readonly #records = new Map<string, Map<string, VolumeRecord>>()
  /** The group and the volumes of the last round, by host name and volume. */
  readonly #members = new Map<string, string>()
  /** The runs end with the agent, which has a new worker object after each restart. */
  readonly #runs = new WeakMap<Worker, { readonly from: unknown; readonly all: readonly Run[] }>()

  constructor(names: readonly string[], planted?: PlantedFault) {
    this.#names = names
    this.#planted = planted
    this.cluster.plugins = reportedFeatures('docker')
    this.cluster.isLeaseIgnored = planted === 'no-lease'
    this.cluster.restart('n1', { isReboot: false })
    for (const name of names.slice(1)) this.cluster.startWorker(name)
    for (const name of names)
      this.cluster.worker(name).disk.isIdentityIgnored = planted === 'no-identity'
    this.cluster.advance(500)
  }

  /** Advances the cluster, and calls `look` after every tenth of a second. */
  advance(ms: number, look: () => void = () => {}): void {
    for (let passed = 0; passed < ms; passed += 100) {
      this.cluster.advance(100)
      for (const name of this.#names) this.#tick(this.cluster.worker(name))
      look()
    }
  }

  #recordsOf({ hostname }: Worker): Map<string, VolumeRecord> {
    const records = this.#records.get(hostname) ?? new Map<string, VolumeRecord>()
    this.#records.set(hostname, records)
    return records
  }

  #inspect(worker: Worker, name: string): LocalVolume {
    const record = this.#recordsOf(worker).get(name)
    const { identity } = worker.disk.data.get(name) ?? {}
    return {
      name,
      content: worker.disk.check(name),
      record,
      isHostDirectory: this.areHostDirectories,
      isUnmounted: worker.disk.data.get(name)?.loss === 'unmounted',
      isOwnData: identity && identity.nodeId === worker.id,
    }
  }

  /** Returns the identity with which the node writes the volume, unless the data is lost. */
  identify({ disk, storage, id: ownId }: Worker, name: string): DataIdentity | undefined {
    if (!['empty', 'filled'].includes(disk.check(name))) return undefined
    const record = disk.data.get(name) ?? { hadFiles: false }
    const order = storage?.orders.groups.find(({ names }) => names.includes(name))
    const identity = identityToWrite(record, { name, order, ownId }, `random-${++this.#serial}`)
    disk.data.set(name, { ...record, identity })
    return identity
  }

  #factsOf({ disk }: Worker, name: string): DataFacts {
    const weightBytes = this.#planted === 'no-weight' ? 0 : weigh(disk.content(name))
    return { ...factsOf(disk.data.get(name)), weightBytes }
  }

  #askPrimary(worker: Worker, { primaryId }: DropOrder, name: string): DataFacts | undefined {
    if (this.#planted === 'no-primary-check') return {}
    const primary = this.cluster.worker(primaryId ?? '')
    const isAsked =
      !worker.isCut && !primary.isCut && isPrimaryRecord(this.#recordsOf(primary).get(name))
    return isAsked && this.identify(primary, name) ? this.#factsOf(primary, name) : undefined
  }

  #tick(worker: Worker): void {
    if (worker.isOver || worker.storage === undefined) return
    const before = this.#runs.get(worker)
    if (before?.from !== worker.storage) {
      const { orders, isRestored } = worker.storage
      const all = orders.groups.map(
        (order) =>
          before?.all.find((run) => decideUpdate(run, { order, isRestored }) !== 'replace') ?? {
            order,
            isRestored,
            steps: this.#carryOut(worker, order, isRestored),
          },
      )
      this.#runs.set(worker, { from: worker.storage, all })
      for (const name of isRestored ? [] : this.#recordsOf(worker).keys()) {
        if (orders.groups.some(({ names }) => names.includes(name))) continue
        for (const step of planUnordered(this.#inspect(worker, name))) this.#apply(worker, step)
      }
    }
    for (const run of this.#runs.get(worker)?.all ?? []) run.steps.next()
  }

  #regroup(worker: Worker, { id, names }: GroupOrder, name: string): void {
    const record = this.#recordsOf(worker).get(name)
    if (record && this.#members.get(`${worker.hostname} ${name}`) !== `${id} ${names}`)
      this.#recordsOf(worker).set(name, recordAfterRegroup(record, 'complete'))
  }

  #plan(worker: Worker, order: GroupOrder, isRestored: boolean): readonly StorageStep[] {
    const volumes = order.names.map((name): LocalVolume => {
      this.#regroup(worker, order, name)
      const found = this.#inspect(worker, name)
      const volume = { ...found, record: recordFor(order, found.record) }
      if (order.type !== 'drop') return volume
      const [copy, primary] = [this.#factsOf(worker, name), this.#askPrimary(worker, order, name)]
      return { ...volume, drop: { copy, primary, suffix: `before-${++this.#serial}` } }
    })
    return (isRestored ? planRestored : planOrder)(order, volumes)
  }

  *#carryOut(worker: Worker, order: GroupOrder, isRestored: boolean): Steps {
    const { id, epoch } = order
    const steps = this.#plan(worker, order, isRestored)
    for (const name of steps.flatMap((step) => (step.type === 'remove' ? step.names : [])))
      this.onDropping(worker.disk.content(name))
    for (const step of steps) {
      if ('names' in step && step.names.length === 0) continue
      const aside = this.#apply(worker, step)
      if (step.type === 'reserve' || step.type === 'claim')
        while (isInUse(worker, step.names)) yield
      if (step.type === 'set-aside' && step.cause === 'diverged')
        yield* this.#deliver(worker, { type: 'set-aside', id, epoch, names: aside })
      if (step.type === 'report') yield* this.#report(worker, order, step.report)
      if (step.type === 'send' && order.type === 'primary') yield* this.#send(worker, order)
      if (step.type === 'flush' && order.type === 'primary' && this.#planted !== 'no-last-round') {
        while (!(yield* this.#round(worker, order, step.toNodeId))) yield
      }
      if (step.type !== 'identify') yield
    }
  }

  /** Performs the local part of a step, and returns the names of the volumes that it has set aside. */
  #apply(worker: Worker, step: StorageStep): readonly string[] {
    const { disk } = worker
    const aside: string[] = []
    if (!('names' in step)) return aside
    for (const name of step.names) {
      if (step.type === 'reserve' || step.type === 'claim') disk.reserved.add(name)
      if (step.type === 'identify') this.identify(worker, name)
      if (step.type === 'claim' && disk.check(name) === 'absent') disk.accept(name)
      if (step.type === 'mark-moved')
        disk.data.set(name, { hadFiles: true, ...disk.data.get(name), loss: 'moved' })
      // The agent leaves a directory alone if it was replaced after the plan.
      if (disk.hasLost([name]) && (step.type === 'remove' || step.type === 'set-aside')) continue
      if (step.type === 'release' && this.#planted !== 'no-release') disk.reserved.delete(name)
      if (step.type === 'remove') disk.remove(name)
      if (step.type === 'save' && step.record !== undefined)
        this.#recordsOf(worker).set(
          name,
          nextRecord(this.#recordsOf(worker).get(name), step.record),
        )
      if (step.type === 'save' && step.record === undefined) this.#recordsOf(worker).delete(name)
      if (step.type !== 'set-aside' || this.#planted === 'no-set-aside') continue
      const other = `${name}_${step.suffix}`
      aside.push(other)
      disk.make([other])
      for (const [slot, value] of disk.content(name) ?? []) disk.content(other)?.set(slot, value)
      disk.content(name)?.clear()
    }
    this.cluster.lookAtDisk(worker.hostname)
    return aside
  }

  *#report(worker: Worker, order: GroupOrder, report: GroupReport): Steps {
    for (;;) {
      yield* this.#deliver(worker, report)
      if (order.type !== 'drop') return
      const dueMs = this.cluster.nowMs + dropReportMs
      while (this.cluster.nowMs < dueMs) yield
    }
  }

  /** A report takes a moment, so it can arrive after the group has changed. */
  *#deliver(worker: Worker, report: GroupReport): Steps {
    // Like the agent, the node repeats a report that no leader has accepted.
    for (let isAccepted = false; !isAccepted; ) {
      while (worker.isCut) yield
      const wasAccepted = this.cluster.submitLater(50, {
        type: 'storage.report',
        nodeId: worker.id,
        reports: [report],
      })
      yield
      isAccepted = wasAccepted()
    }
  }

  *#send(worker: Worker, order: PrimaryOrder): Steps {
    const { id, epoch, copyIds, move, intervalMs } = order
    while (true) {
      const dueMs = this.cluster.nowMs + intervalMs
      for (const name of order.names) this.identify(worker, name)
      this.cluster.lookAtDisk(worker.hostname)
      let isDone = true
      for (const nodeId of copyIds) {
        if (!(yield* this.#round(worker, order, nodeId))) isDone = false
        else if (nodeId === move?.toNodeId)
          yield* this.#deliver(worker, { type: 'caught-up', id, epoch })
      }
      do yield
      while (isDone && this.cluster.nowMs < dueMs)
    }
  }

  #mayOverwrite(peer: Worker, order: CopyOrder, facts: readonly DataFacts[]): boolean {
    const causes = decideRound(
      order.names.map((name, at) => ({
        type: 'overwrite-copy',
        copy: peer.disk.check(name) === 'empty' ? {} : this.#factsOf(peer, name),
        primary: facts[at] ?? {},
        keptBytes: [],
      })),
    )
    for (const [at, cause] of causes?.entries() ?? []) {
      const record = cause && recordToSetAside(order, { suffix: `before-${++this.#serial}`, cause })
      if (record) this.#apply(peer, { type: 'save', names: order.names.slice(at, at + 1), record })
    }
    return causes === undefined
  }

  /** Sends one round, and returns true if it has arrived. A first round is written in place. */
  *#round(worker: Worker, order: PrimaryOrder, nodeId: NodeId): Steps<boolean> {
    const { id, epoch, names } = order
    const cutAtMs = this.cluster.nowMs
    const cut = names.map((name) => new Map(worker.disk.content(name)))
    if (!names.every((name) => this.identify(worker, name))) return false
    const facts = names.map((name) => this.#factsOf(worker, name))
    for (const isLast of [false, true]) {
      const peer = this.#names
        .map((name) => this.cluster.worker(name))
        .find((each) => each.id === nodeId)
      const run = peer && this.#runs.get(peer)?.all.find((each) => each.order.id === id)
      if (
        peer === undefined ||
        run?.order.type !== 'copy' ||
        worker.isCut ||
        peer.isCut ||
        peer.isOver
      )
        return false
      const copy = run.order
      if (copy.epoch !== epoch || copy.primaryId !== worker.id || copy.isPromoting) return false
      if (run.steps.next().done !== true) return false
      if (this.unreachable.has(peer.hostname)) {
        const failure = { error: 'the link is broken', isRefused: false }
        yield* this.#deliver(worker, { type: 'copy-failed', id, epoch, nodeId, ...failure })
        return false
      }
      const steps = this.#plan(peer, copy, run.isRestored)
      const last = steps.at(-1)
      const error =
        last?.type === 'refuse'
          ? last.error
          : this.full.has(peer.hostname)
            ? 'the disk is full'
            : undefined
      if (error !== undefined) {
        yield* this.#deliver(worker, {
          type: 'copy-failed',
          id,
          epoch,
          nodeId,
          error,
          isRefused: true,
        })
      }
      if (error !== undefined || last?.type !== 'receive') return false
      if (isInUse(peer, names)) return false
      for (const step of steps) this.#apply(peer, step)
      if (!this.#mayOverwrite(peer, copy, facts)) return false
      for (const [at, name] of names.entries()) {
        const isInPlace =
          this.#recordsOf(peer).get(name)?.state === 'partial' || this.#planted === 'torn-round'
        if (!isLast && !isInPlace) continue
        peer.disk.content(name)?.clear()
        for (const [slot, value] of cut[at] ?? [])
          peer.disk.content(name)?.set(slot, isLast ? value : tornValue)
        const { identity: _old, ...record } = { hadFiles: true, ...peer.disk.data.get(name) }
        peer.disk.data.set(name, {
          ...record,
          ...defined({ identity: facts[at]?.identity }),
        })
        if (!isLast) continue
        this.#members.set(`${peer.hostname} ${name}`, `${id} ${names}`)
        this.#apply(peer, {
          type: 'save',
          names: [name],
          record: recordAfterRound(copy, peer.disk.check(name)),
        })
        this.onCopied(cut[at] ?? new Map())
      }
      if (!isLast) for (let ticks = 0; ticks < 3; ticks++) yield
    }
    yield* this.#deliver(worker, {
      type: 'copied',
      id,
      epoch,
      nodeId,
      ageMs: this.cluster.nowMs - cutAtMs,
    })
    return true
  }
}

function isInUse({ containers }: Worker, names: readonly string[]): boolean {
  return [...containers.values()].some(
    ({ state, volumes }) => state === 'running' && volumes.some((name) => names.includes(name)),
  )
}
