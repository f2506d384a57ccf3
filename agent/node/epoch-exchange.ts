// Tells a manager what happened while it was away: it was demoted, or the cluster was recovered
// without it. The other managers no longer accept its manager key, so neither Raft nor a session
// can tell it. It may not even ask, because it can form a quorum with other former managers.
//
// A manager whose dial fails because of a key therefore calls the same address with its worker key.
// Both sides send their epoch and their signed member table, and each side compares:
//
//   same epoch                          takes the table if it is newer
//   the other epoch follows from mine   takes the table, and so becomes a worker (membership.ts)
//   mine follows from the other epoch   does nothing, because the other side gives way
//   neither follows from the other      reports that the cluster is split

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { followsFrom } from '../../core/raft/bootstrap.ts'
import type { Epoch } from '../../core/raft/types.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Address } from '../../net/cluster/tcp.ts'
import type { Identity, TrustPolicy } from '../../net/secure/handshake.ts'
import { decodeTable } from '../../net/secure/signed-table.ts'
import { bytes, struct } from '../../net/wire/check.ts'
import { readEpoch } from '../../net/wire/raft-messages.ts'
import { signedTableBytesMax } from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'
import type { Trust } from '../keys/trust.ts'

export interface EpochExchangeOptions {
  readonly trust: Pick<Trust, 'signedTable' | 'take' | 'member' | 'clusterKeys' | 'roleOf'>
  readonly peers: Pick<Peers, 'peer' | 'request' | 'requestOnce'>
  /** Returns the epoch of this node's manager, or undefined on a worker. */
  readonly epoch: () => Epoch | undefined
  /** Returns this node's credentials as a worker. */
  readonly workerIdentity: () => Identity
  readonly hasSession: () => boolean
  /** Called after the table of a later epoch has been accepted. */
  readonly onRecovered: (epoch: Epoch) => void
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
  /** Called with an unexpected error, which indicates a bug. */
  readonly onFatal: (error: unknown) => void
}

interface EpochState {
  readonly epoch: Epoch
  readonly table: Uint8Array
}

const kind = 'members.epoch'
const timeoutMs = 10_000
/** The pause between two exchanges with one node. */
const pauseMs = 3_000
/** A split is over if the other side has not responded for this long. The leader calls every 10 s. */
const splitGoneMs = 35_000

const readState = struct<EpochState>(kind, {
  epoch: readEpoch,
  table: bytes({ max: signedTableBytesMax }),
})

export class EpochExchange {
  readonly #options: EpochExchangeOptions
  /** The nodes with which an exchange is in progress or has just ended. */
  readonly #busy = new Set<NodeId>()
  #cancelSplit: (() => void) | undefined

  constructor(options: EpochExchangeOptions) {
    this.#options = options
  }

  readonly handlers: Pick<PeerHandlers, 'requests'> = {
    requests: {
      [kind]: {
        from: ['manager', 'worker', 'newcomer'],
        handle: (peer, body) => {
          const own = this.#ownState()
          if (own === undefined) throw new CodedError('not-a-manager', 'this node is a worker')
          this.#compare(peer.nodeId, peer.host, readState(body))
          return own
        },
      },
    },
  }

  /** Starts an exchange with a node. Without an address, the node must be connected. */
  start(nodeId: NodeId, address?: Address): void {
    const { clock, log, onFatal } = this.#options
    const own = this.#ownState()
    if (own === undefined || this.#busy.has(nodeId)) return
    this.#busy.add(nodeId)
    void this.#exchange(nodeId, address, own)
      .catch((error: unknown) => {
        if (!(error instanceof CodedError)) return onFatal(error)
        log('debug', 'members.exchange-failed', { node: nodeId, reason: error.message })
      })
      .finally(() => clock.after(pauseMs, () => this.#busy.delete(nodeId)))
  }

  close(): void {
    this.#cancelSplit?.()
  }

  #ownState(): EpochState | undefined {
    const [epoch, table] = [this.#options.epoch(), this.#options.trust.signedTable()]
    return epoch === undefined || table === undefined ? undefined : { epoch, table }
  }

  async #exchange(nodeId: NodeId, address: Address | undefined, body: EpochState): Promise<void> {
    const { peers, trust: strict, workerIdentity } = this.#options
    const connected = peers.peer(nodeId)
    if (connected !== undefined) {
      const reply = await peers.request(nodeId, kind, body, { timeoutMs })
      return this.#compare(nodeId, connected.host, readState(reply))
    }
    if (address === undefined) return
    // A former manager still presents its manager key, which the table no longer lists. It is sent
    // only the member table, which every member may read.
    const trust: TrustPolicy = {
      clusterKeys: strict.clusterKeys,
      roleOf: (certificate) =>
        strict.roleOf(certificate) ?? (strict.member(certificate.nodeId) && 'worker'),
    }
    const request = { nodeId, identity: workerIdentity(), trust, kind, body, timeoutMs }
    this.#compare(nodeId, address.host, readState(await peers.requestOnce(address, request)))
  }

  /** Throws `permission-denied` if the table is not signed by this cluster. */
  #compare(sender: NodeId, host: string, theirs: EpochState): void {
    const { trust, hasSession, onRecovered, log } = this.#options
    const own = this.#options.epoch()
    if (own === undefined || followsFrom(own, theirs.epoch)) return
    const { table } = decodeTable(theirs.table, trust.clusterKeys(), { isOld: true })
    // The epoch itself is not signed. A worker could replay a table with an epoch of its choice.
    const isFromManager = table.rows.some(({ id, role }) => id === sender && role === 'manager')
    if (!isFromManager || (table.epoch ?? 1) !== theirs.epoch.counter) return
    const isSame = theirs.epoch.id === own.id
    if (!isSame && !followsFrom(theirs.epoch, own)) return this.#reportSplit(sender, host)
    // The disk of a former manager may hold the key that signs tables. A manager that is working
    // therefore believes only the nodes that its own table lists as managers.
    if (hasSession() && trust.member(sender)?.role !== 'manager') return
    if (trust.take(theirs.table)) log('info', 'members.caught-up', { node: sender })
    if (!isSame) onRecovered(theirs.epoch)
  }

  /** `agent status` shows the error `cluster.split` until `cluster.split-ended` is logged. */
  #reportSplit(node: NodeId, host: string): void {
    const { clock, log } = this.#options
    const reason = `node ${node} at ${host} manages the other part`
    if (this.#cancelSplit === undefined) log('error', 'cluster.split', { node, reason })
    this.#cancelSplit?.()
    this.#cancelSplit = clock.after(splitGoneMs, () => {
      this.#cancelSplit = undefined
      log('info', 'cluster.split-ended', {})
    })
  }
}
