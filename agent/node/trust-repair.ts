// Acts on what handshakes reveal about missing trust. A manager records the key that a worker got
// in the history that a restore has lost. Every other gap needs the operator, so this file remembers
// the gap for `agent status`. The peers retry continuously, so a gap that is not seen again expires.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Command } from '../../core/command/command.ts'
import type { Node } from '../../core/object/node.ts'
import { readmitAdvice } from '../../core/status/trust-conditions.ts'
import { originOf } from '../../core/store/key-order.ts'
import type { Certificate } from '../../net/secure/certificate.ts'
import { isUntrusted } from '../../net/secure/handshake.ts'
import type { Clock } from '../base/clock.ts'
import type { Applicant, TrustListener } from '../keys/trust.ts'

export interface TrustRepairOptions {
  readonly submit: (command: Command) => Promise<unknown>
  /** Returns the time since a manager last responded, or undefined while the session is open. */
  readonly cutOffMs: () => number | undefined
  /** Replaces the control connections, which repeats their handshakes. */
  readonly redial: () => void
  readonly disconnect: (nodeId: NodeId) => void
  readonly clock: Pick<Clock, 'steadyMs'>
  readonly log: Log
  readonly onFatal: (error: unknown) => void
}

/** When a gap was first and last seen (Clock.steadyMs). */
interface Gap {
  readonly firstMs: number
  readonly lastMs: number
  readonly applicant?: Applicant
}

export interface UntrustedNode {
  readonly id: NodeId
  /** Present if `agent node readmit` can take the node back. */
  readonly applicant: Applicant | undefined
}

/** The leader calls a lost node every 10 seconds, so this covers several missed attempts. */
const gapMsMax = 45_000
/** A gap is reported after this time. A rotation of the cluster key can cause a shorter gap. */
const gapMsMin = 3_000

export class TrustRepair implements TrustListener {
  readonly #options: TrustRepairOptions
  readonly #nodes = new Map<NodeId, Gap>()
  readonly #recording = new Set<NodeId>()
  #own: Gap | undefined

  constructor(options: TrustRepairOptions) {
    this.#options = options
  }

  /** The reason and the remedy, if missing trust keeps this node from opening a session. */
  get trouble(): string | undefined {
    const gap = this.#ownGap()
    if (gap === undefined || !this.#isLasting(gap)) return undefined
    return `trust is missing between this node and the managers, usually because an older backup was restored or the cluster key was replaced; running containers are not affected; to re-admit the node, follow the advice of "agent status" on a manager, or ${readmitAdvice}`
  }

  /** Returns the nodes that have recently failed to authenticate with this manager. */
  untrustedNodes(): readonly UntrustedNode[] {
    const lasting = [...this.#nodes].filter(([, gap]) => this.#isLasting(gap))
    return lasting.map(([id, { applicant }]) => ({ id, applicant }))
  }

  /** Handles the error with which this node's session has failed. */
  sessionFailed(error: CodedError): void {
    if (isUntrusted(error)) this.untrustedManager()
    // The cluster key was rotated too often while the connection was open. In a new handshake, the
    // manager sends a shortcut to the current key.
    else if (error.detail['isUnknownSigner'] === true) this.#options.redial()
  }

  untrustedManager(): void {
    this.#own = this.#seen(this.#ownGap())
  }

  untrustedNode(id: NodeId, applicant?: Applicant): void {
    for (const [each, gap] of this.#nodes) if (this.#isExpired(gap)) this.#nodes.delete(each)
    const known = this.#nodes.get(id)
    if (known === undefined && this.#nodes.size >= limits.nodesMax) return
    // An old copy of the node's disk may connect too, with a key that the node has replaced.
    const rotationOf = (each: Applicant | undefined): number => each?.certificate.rotation ?? 0
    const isLatest =
      applicant !== undefined && rotationOf(applicant) >= rotationOf(known?.applicant)
    this.#nodes.set(id, { ...known, ...this.#seen(known), ...(isLatest && { applicant }) })
  }

  rotatedKey(node: Node, certificate: Certificate): void {
    const { submit, log, onFatal } = this.#options
    const { id } = node
    if (this.#recording.has(id)) return
    this.#recording.add(id)
    const [from, keys] = [{ worker: node.keys.worker }, { worker: certificate.key }]
    submit({ type: 'node.rekey', id, from, keys, origin: originOf(certificate, node) })
      .then(
        () => log('info', 'key.adopted', { node: id }),
        (error: unknown) => {
          if (!(error instanceof CodedError)) return onFatal(error)
          log('warn', 'key.not-adopted', { node: id, reason: error.message })
          // The next handshake tries again.
          this.#options.disconnect(id)
        },
      )
      .finally(() => this.#recording.delete(id))
  }

  /** Returns this node's own gap, unless a manager has responded since the gap was last seen. */
  #ownGap(): Gap | undefined {
    const { cutOffMs, clock } = this.#options
    const [gap, silentMs] = [this.#own, cutOffMs()]
    if (gap === undefined || silentMs === undefined || this.#isExpired(gap)) return undefined
    return clock.steadyMs() - gap.lastMs <= silentMs ? gap : undefined
  }

  #seen(gap: Gap | undefined): Gap {
    const nowMs = this.#options.clock.steadyMs()
    return { firstMs: gap?.firstMs ?? nowMs, lastMs: nowMs }
  }

  #isExpired({ lastMs }: Gap): boolean {
    return this.#options.clock.steadyMs() - lastMs > gapMsMax
  }

  #isLasting(gap: Gap): boolean {
    return !this.#isExpired(gap) && this.#options.clock.steadyMs() - gap.firstMs >= gapMsMin
  }
}
