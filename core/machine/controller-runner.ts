// Controller runner: which services the controllers look at next, and when. A change wakes the services
// that it concerns (dirty.ts), and a controller names the time at which it wants to look again.

import { CodedError } from '../base/error.ts'
import type { NodeId, ServiceId } from '../base/id.ts'
import type { Random } from '../base/random.ts'
import { estimateSize } from '../base/size.ts'
import { runControllers } from '../control/pipeline.ts'
import { isEnded } from '../object/task.ts'
import type { Change } from '../store/change.ts'
import type { View } from '../store/view.ts'
import type { CertificateRunner } from './certificate-runner.ts'
import { dirtyServices } from './dirty.ts'
import type { ManagerContext } from './manager-context.ts'

export interface ControllerRunnerOptions {
  readonly random: Random
  /** Appends an entry with these changes. Throws CodedError if raft refuses. */
  readonly propose: (changes: readonly Change[], nowMs: number) => void
  /** True for a node that has a session with this leader. */
  readonly isHeard: (node: NodeId) => boolean
  /** Writes into the same entries: the one that makes a service's tasks makes its certificates. */
  readonly certificates: CertificateRunner
}

/** What the controllers write beyond this goes in several entries; raft takes 4 MiB in one. */
const partBytesMax = 512 * 1024
/** How long the controllers wait for more reports of a service: a millisecond for ten tasks. */
const paceTasksPerMs = 10
const paceMsMax = 250
/** Passes of the controllers in one step: each but the first was asked for by one before it. */
const passesMax = 8
/** How soon the controllers try again what raft did not take. */
const refusedMs = 100

export class ControllerRunner {
  readonly #context: ManagerContext
  readonly #options: ControllerRunnerOptions
  readonly #wakes = new Map<ServiceId, number>()
  /** How many tasks a service had when the controllers last looked at it. */
  readonly #sizes = new Map<ServiceId, number>()

  constructor(context: ManagerContext, options: ControllerRunnerOptions) {
    this.#context = context
    this.#options = options
  }

  /** Infinity: not by time. */
  get wakeAtMs(): number {
    const { wakeAtMs } = this.#options.certificates
    return this.#wakes.size === 0 ? wakeAtMs : Math.min(wakeAtMs, ...this.#wakes.values())
  }

  /** This manager leads now: all is looked at once. */
  begin(nowMs: number): void {
    const { newest } = this.#context.store
    for (const service of newest.all('service')) this.#wake(service.id, nowMs)
    // Tasks whose service is gone are still to be reaped.
    for (const task of newest.all('task')) this.#wake(task.serviceId, nowMs)
    this.#options.certificates.begin()
  }

  end(): void {
    this.#wakes.clear()
    this.#options.certificates.end()
  }

  /** These changes are about to be proposed: they are not in the store's newest view yet. */
  follow(
    changes: readonly Change[],
    { nowMs, isReport }: { readonly nowMs: number; readonly isReport: boolean },
  ): void {
    this.#options.certificates.follow(changes)
    const { newest } = this.#context.store
    const mayWait = isReport
      ? !changes.some(isOfEnded)
      : changes.every((change) => isOfJoining(newest, change))
    for (const id of dirtyServices(newest, changes)) {
      this.#wake(id, nowMs + (mayWait ? this.#paceMs(id) : 0))
    }
  }

  /** The services whose time has come. */
  due(nowMs: number): readonly ServiceId[] {
    if (this.#wakes.size === 0) return []
    return [...this.#wakes].filter(([, atMs]) => atMs <= nowMs).map(([id]) => id)
  }

  /** Runs the controllers on the services whose time has come, until none asks for more. */
  run(nowMs: number): void {
    const { store, raft, isReady } = this.#context
    const { certificates } = this.#options
    for (let pass = 0; pass < passesMax && isReady(); pass++) {
      const due = this.due(nowMs)
      const areCertificatesDue = certificates.isDue()
      if (due.length === 0 && !areCertificatesDue) return
      for (const id of due) this.#wakes.delete(id)
      const draft = store.draft({ index: raft.lastIndex + 1, nowMs })
      const later = new Map<ServiceId, number>()
      if (due.length > 0) {
        runControllers(draft, {
          services: due,
          random: this.#options.random,
          isHeard: this.#options.isHeard,
          wake: (id, atMs) => later.set(id, Math.min(atMs, later.get(id) ?? Infinity)),
        })
      }
      if (areCertificatesDue) certificates.run(draft)
      const changes = draft.changes()
      const isTaken = changes.length === 0 || this.#propose(changes, nowMs)
      // What the controllers wrote is not looked at again by itself, only at the times they named.
      for (const id of due) this.#wakes.delete(id)
      for (const [id, atMs] of later) this.#wake(id, atMs)
      // The log is full or leadership is going: these services are looked at again.
      if (!isTaken) for (const id of due) this.#wake(id, nowMs + refusedMs)
      if (!isTaken && areCertificatesDue) certificates.retryAfter(refusedMs)
      for (const id of due) this.#measure(id)
    }
  }

  /** False if raft has not taken all of it. */
  #propose(changes: readonly Change[], nowMs: number): boolean {
    try {
      for (const part of inParts(changes)) this.#options.propose(part, nowMs)
      return true
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#context.log('warn', 'controllers.refused', { error: error.message })
      return false
    }
  }

  #wake(service: ServiceId, atMs: number): void {
    this.#wakes.set(service, Math.min(atMs, this.#wakes.get(service) ?? Infinity))
  }

  /** A service of thousands is not looked at for each step that each of its tasks makes, or each node that joins. */
  #paceMs(id: ServiceId): number {
    return Math.min(paceMsMax, Math.floor((this.#sizes.get(id) ?? 0) / paceTasksPerMs))
  }

  #measure(id: ServiceId): void {
    const count = this.#context.store.newest.tasksOfService(id).length
    if (count === 0) this.#sizes.delete(id)
    else this.#sizes.set(id, count)
  }
}

/** In entries of a size: thousands of tasks do not fit into one, and need not come together. */
function inParts(changes: readonly Change[]): readonly (readonly Change[])[] {
  const parts: Change[][] = [[]]
  let sizeBytes = 0
  for (const change of changes) {
    sizeBytes += estimateSize(change)
    const last = parts.at(-1)
    if (sizeBytes > partBytesMax && last !== undefined && last.length > 0) {
      parts.push([change])
      sizeBytes = 0
    } else last?.push(change)
  }
  return parts
}

/** A node's join, or its first session: nothing runs there that could have to move. */
function isOfJoining(view: View, change: Change): boolean {
  if (change.type !== 'put' || change.object.kind !== 'node') return false
  return view.get('node', change.object.id)?.description === undefined
}

function isOfEnded(change: Change): boolean {
  return (
    change.type === 'put' && change.object.kind === 'task' && isEnded(change.object.status.state)
  )
}
