// Tracks whether this machine is the original of its node or was booted from a copy of the node's
// disk. net/cluster/clone-guard.ts decides that when two such machines meet.
//
//   booted --session opens--> admitted --a copy knocks--> reports the copy until the knocks stop
//      '--------------------------'--an original is running--> copy
//
// A copy stays a copy until it leaves the cluster, even after a reboot. Its data is outdated, so it
// must not take over while the original restarts. It only knocks on the original and the managers,
// so that the original can report it.

import { stat } from 'node:fs/promises'
import { parseNodeAddress } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Address } from '../../net/cluster/tcp.ts'
import type { Tenure } from '../../net/secure/tenure.ts'
import { parseHostPort } from '../base/addresses.ts'
import { bootId } from '../base/boot-id.ts'
import type { Clock } from '../base/clock.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import type { Trust } from '../keys/trust.ts'
import {
  loadTenure,
  type StoredTenure,
  saveTenure,
  tenureFileName,
} from '../storage/tenure-file.ts'

export interface CloneWatchOptions {
  readonly stateDirectory: string
  readonly identity: () => Pick<NodeIdentity, 'nodeId' | 'address' | 'listenAddress' | 'epoch'>
  readonly trust: Pick<Trust, 'table' | 'member' | 'managers'>
  readonly peers: Pick<Peers, 'knock' | 'list'>
  readonly hasSession: () => boolean
  /** Called once if this machine is a copy, with the explanation for the operator. */
  readonly onCopy: (why: string) => void
  readonly clock: Pick<Clock, 'after' | 'bootMs'>
  readonly log: Log
  readonly onFatal: (error: unknown) => void
}

const knockMs = 4_000
/** A copy counts as gone after it has missed three knocks. */
const copyGoneMs = 3 * knockMs + 2_000
/** A manager looks for its original for ten minutes after a boot, because its network may be late. */
const searchesMax = (10 * 60_000) / knockMs
/**
 * How long this machine must stay admitted before its epoch counts. A backup that was restored next
 * to its running manager is refused sooner, because the restored manager calls all nodes at once.
 */
const settleMs = 4_000
/** Limits the length of the report. Further copies are reported when the first ones are gone. */
const copiesMax = 8

export class CloneWatch {
  readonly #options: CloneWatchOptions
  #place = ''
  #sinceMs: number | undefined
  /** The epoch that this machine states. It follows `#savedEpoch` after `settleMs` or a restart. */
  #epoch: number | undefined
  #savedEpoch: number | undefined
  #cancelSettling: (() => void) | undefined
  #originalHost: string | undefined
  /** Maps the host of each running copy to the function that cancels its expiry. */
  readonly #copies = new Map<string, () => void>()
  #cancelKnock: (() => void) | undefined
  #rumorAtMs = -Infinity
  #lastSave: Promise<void> = Promise.resolve()
  #isClosed = false

  constructor(options: CloneWatchOptions) {
    this.#options = options
  }

  get tenure(): Tenure {
    const nowMs = this.#options.clock.bootMs()
    const heldMs = this.#sinceMs === undefined ? 0 : Math.max(1, Math.round(nowMs - this.#sinceMs))
    return { heldMs, isCopy: this.isCopy, ...defined({ epoch: this.#epoch }) }
  }

  get isCopy(): boolean {
    return this.#originalHost !== undefined
  }

  /** Reads the stored tenure. Call this before the node connects to any peer. */
  async open(): Promise<void> {
    const { stateDirectory, identity, trust } = this.#options
    // Containers and directories on one machine share its boot ID.
    const { dev, ino } = await stat(stateDirectory)
    this.#place = `${bootId()} ${dev} ${ino}`
    const stored = await loadTenure(stateDirectory)
    if (stored?.originalHost !== undefined) return this.#becomeCopy(stored.originalHost)
    this.#epoch = stored?.epoch
    this.#savedEpoch = stored?.epoch
    if (stored?.place === this.#place) {
      this.#sinceMs = stored.sinceMs
      return
    }
    // The copy of a cluster's only manager has no other manager to dial, so it looks for the
    // original at its last address.
    const address = parseNodeAddress(trust.member(identity().nodeId)?.managerAddress ?? '')
    if (address !== undefined) this.#search(address, searchesMax)
  }

  /**
   * Starts the tenure once the node has a session. A manager can have a session with itself, which
   * counts only if another node is connected or the cluster has no other node.
   */
  noteAdmission(): void {
    const { identity, trust, peers, hasSession, clock } = this.#options
    if (this.isCopy || this.#isClosed || !hasSession()) return
    const hasPeers = peers.list().length > 0
    if (!hasPeers && trust.table()?.rows.length !== 1) return
    const counter = identity().epoch?.counter ?? 1
    const isNewEpoch = hasPeers && counter !== (this.#savedEpoch ?? 1)
    if (this.#sinceMs !== undefined && !isNewEpoch) return
    this.#sinceMs ??= Math.round(clock.bootMs())
    if (isNewEpoch) {
      this.#savedEpoch = counter
      this.#cancelSettling?.()
      this.#cancelSettling = clock.after(settleMs, () => {
        this.#epoch = counter
      })
    }
    const epoch = this.#savedEpoch
    this.#save({ place: this.#place, sinceMs: this.#sinceMs, ...defined({ epoch }) })
  }

  /** Reports a copy of this node, until it stops knocking. */
  noteCopy(host: string): void {
    const cancel = this.#copies.get(host)
    if (this.isCopy || this.#isClosed) return
    if (cancel === undefined && this.#copies.size >= copiesMax) return
    cancel?.()
    const expire = (): void => {
      this.#copies.delete(host)
      this.#reportCopies({ wasReported: true })
    }
    this.#copies.set(host, this.#options.clock.after(copyGoneMs, expire))
    if (cancel === undefined) this.#reportCopies({ wasReported: this.#copies.size > 1 })
  }

  /** Records that this machine is a copy of the node that is running at `host`. */
  noteOriginal(host: string): void {
    if (this.isCopy || this.#isClosed) return
    this.#save({ place: this.#place, sinceMs: 0, originalHost: host })
    this.#becomeCopy(host)
  }

  /** Checks a worker's claim that the original is running at `host`. */
  checkRumor(host: string): void {
    const nowMs = this.#options.clock.bootMs()
    if (this.isCopy || nowMs - this.#rumorAtMs < knockMs) return
    this.#rumorAtMs = nowMs
    void this.#knock(this.#options.identity().nodeId, this.#withOwnPort(host))
  }

  /**
   * Compares this machine with an agent that has presented this node's keys at `address`. A machine
   * without a tenure does not ask, because it would lose a tie against its own copy.
   */
  checkAddress(address: Address): void {
    if (this.isCopy || this.#sinceMs === undefined) return
    void this.#knock(this.#options.identity().nodeId, address)
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#cancelKnock?.()
    this.#cancelSettling?.()
    for (const cancel of this.#copies.values()) cancel()
    await this.#lastSave
  }

  #becomeCopy(host: string): void {
    const { stateDirectory, identity, onCopy } = this.#options
    this.#originalHost = host
    onCopy(
      `this machine is a clone of node ${identity().nodeId}, which was already running at ${host}, so it runs no tasks; to make it a node of its own, run "agent leave --force" here, which erases the copied keys and cluster state and does not affect the original, and join again; if this machine must replace the original instead, shut the original down for good, delete ${stateDirectory}/${tenureFileName} here and restart the agent, which loses what the original has written since the copy was made`,
    )
    this.#keepKnocking(host)
  }

  #keepKnocking(originalHost: string): void {
    const { identity, trust, clock } = this.#options
    const { nodeId } = identity()
    void this.#knock(nodeId, this.#withOwnPort(originalHost))
    for (const { id, managerAddress = '' } of trust.managers()) {
      const address = parseNodeAddress(managerAddress)
      if (address !== undefined) void this.#knock(id, address)
    }
    this.#cancelKnock?.()
    this.#cancelKnock = clock.after(knockMs, () => this.#keepKnocking(originalHost))
  }

  /** Knocks until an agent with this node's keys responds. That is usually this agent. */
  #search(address: Address, triesLeft: number): void {
    const { identity, clock } = this.#options
    void this.#knock(identity().nodeId, address).then((hasResponded) => {
      if (hasResponded || this.isCopy || this.#isClosed || triesLeft === 0) return
      this.#cancelKnock = clock.after(knockMs, () => this.#search(address, triesLeft - 1))
    })
  }

  async #knock(nodeId: NodeId, address: Address): Promise<boolean> {
    try {
      await this.#options.peers.knock(nodeId, address)
      return true
    } catch (error) {
      if (!(error instanceof CodedError)) this.#options.onFatal(error)
      return false
    }
  }

  /** A copy has the configuration of its original, so both listen on the same port. */
  #withOwnPort(host: string): Address {
    return { host, port: parseHostPort(this.#options.identity().listenAddress).port }
  }

  /** `agent status` shows the error `peer.twin` until `peer.twin-gone` is logged. */
  #reportCopies({ wasReported }: { readonly wasReported: boolean }): void {
    const { identity, log } = this.#options
    const { nodeId: node, address } = identity()
    if (wasReported) log('info', 'peer.twin-gone', { node })
    if (this.#copies.size === 0) return
    const host = [...this.#copies.keys()].join(', ')
    const reason = `the original at ${address} keeps its tasks, and the clone at ${host} is refused`
    log('error', 'peer.twin', { node, host, reason })
  }

  #save(tenure: StoredTenure): void {
    const { stateDirectory, log } = this.#options
    if (this.#isClosed) return
    this.#lastSave = this.#lastSave
      .then(() => saveTenure(stateDirectory, tenure))
      .catch((error: unknown) => log('warn', 'tenure.save-failed', { error: reasonOf(error) }))
  }
}
