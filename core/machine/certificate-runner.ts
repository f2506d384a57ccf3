// Certificate runner: when the controller of certificates looks again. That is after a change that may concern one,
// when another set of managers answers, when the clock was put back, and at the time that it has named. In a cluster
// without host names it never does, and asks for no timer. After changes of services and certificates alone it looks
// only at their names.

import type { NodeId } from '../base/id.ts'
import { hourMs, minuteMs } from '../base/time.ts'
import { keepCertificates } from '../control/certificates.ts'
import { nodeOfMember } from '../object/node.ts'
import type { ObjectKind } from '../object/object.ts'
import type { Change } from '../store/change.ts'
import type { Draft } from '../store/draft.ts'
import { type Hosts, hostsOf, touchedNames } from '../store/hosts.ts'
import type { ClusterClock } from './cluster-clock.ts'
import type { ManagerContext } from './manager-context.ts'

export interface CertificateRunnerOptions {
  readonly clock: ClusterClock
  /** Of a member of Raft. */
  readonly isReachable: (memberId: string) => boolean
}

interface LastPass {
  readonly members: string
  readonly hosts: Hosts
  readonly atMs: number
  readonly wakeAtMs: number
}

const concerning: ReadonlySet<ObjectKind> = new Set([
  'certificate',
  'service',
  'secret',
  'cluster',
  'node',
])

export class CertificateRunner {
  readonly #context: ManagerContext
  readonly #options: CertificateRunnerOptions
  #isDirty = false
  /** Certificates that have changed since the last pass; undefined: something has that may concern all. */
  #changed: Set<string> | undefined
  /** What the last pass has seen and asked for, by the wall clock; absent while there is nothing to look at. */
  #last: LastPass | undefined

  constructor(context: ManagerContext, options: CertificateRunnerOptions) {
    this.#context = context
    this.#options = options
  }

  /** By the cluster's clock. Infinity: not by time. */
  get wakeAtMs(): number {
    const { clock } = this.#options
    if (this.#last === undefined) return Infinity
    if (this.#isDirty) return clock.nowMs
    // A timer does not notice that the wall clock is set, and a manager that is alone has no other.
    return Math.min(clock.fromHostMs(this.#last.wakeAtMs), clock.nowMs + hourMs)
  }

  begin(): void {
    this.#changed = undefined
    this.#isDirty = true
  }

  end(): void {
    this.#isDirty = false
    this.#last = undefined
  }

  follow(changes: readonly Change[]): void {
    for (const change of changes) {
      const { kind, id } = change.type === 'put' ? change.object : change
      if (!concerning.has(kind)) continue
      this.#isDirty = true
      if (kind === 'certificate') this.#changed?.add(id)
      else if (kind !== 'service') this.#changed = undefined
    }
  }

  isDue(): boolean {
    const { newest } = this.#context.store
    if (this.#isDirty && hostsOf(newest).size === 0 && newest.count('certificate') === 0) this.end()
    return this.#isDirty || (this.#last !== undefined && this.#isOutdated(this.#last))
  }

  #isOutdated({ members, atMs, wakeAtMs }: LastPass): boolean {
    const { hostMs } = this.#options.clock
    return hostMs >= wakeAtMs || hostMs < atMs - minuteMs || this.#reachable().join() !== members
  }

  run(draft: Draft): void {
    const wallMs = this.#options.clock.hostMs
    const reachable = this.#reachable()
    const leaderId = nodeOfMember(this.#context.raft.id)
    const isManager = (id: NodeId): boolean =>
      id === leaderId || draft.get('node', id)?.spec.role === 'manager'
    const managers = reachable.map(nodeOfMember).filter(isManager)
    const { followers } = this.#context.raft
    const hasEntry = (id: NodeId, index: number): boolean =>
      id === leaderId ||
      followers.some((each) => nodeOfMember(each.id) === id && each.match >= index)
    const [last, hosts] = [this.#last, hostsOf(draft)]
    const names =
      last === undefined || this.#changed === undefined || this.#isOutdated(last)
        ? undefined
        : touchedNames({ before: last.hosts, after: hosts }, this.#changed)
    const askedMs = keepCertificates(draft, { wallMs, leaderId, managers, hasEntry, names })
    // The others' times still hold.
    const wakeAtMs = Math.min(askedMs, (names && last?.wakeAtMs) ?? Infinity)
    this.#isDirty = false
    this.#changed = new Set()
    this.#last = { members: reachable.join(), hosts, atMs: wallMs, wakeAtMs }
  }

  /** Raft has not taken what the last pass wrote. */
  retryAfter(delayMs: number): void {
    if (this.#last === undefined) return
    this.#isDirty = false
    this.#changed = undefined
    this.#last = { ...this.#last, wakeAtMs: this.#last.atMs + delayMs }
  }

  #reachable(): readonly string[] {
    const { id, membership } = this.#context.raft
    const others = membership.members.map((member) => member.id).filter((each) => each !== id)
    return [id, ...others.filter(this.#options.isReachable)]
  }
}
