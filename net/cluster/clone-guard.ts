// Keeps a machine that was booted from a copy of a node's disk from displacing that node. A new run
// of a peer's agent (a challenger) is either a restart or a copy. Before the challenger's connection
// opens, the guard therefore asks the run that is still connected (the incumbent) for its tenure.
//
//   challenger          manager                  other managers            incumbent
//     | -- handshake ---> | -- node.contest --------> | -- node.tenure -------> |
//     | <- refusal ------ | <- the incumbent's host - | <- tenure ------------- |
//                                                     | -- node.copy: host ---> |
//
// An incumbent that does not respond has lost power, and the challenger is admitted. Otherwise
// `chooseOriginal` decides. A worker checks only its own connections.

import { parseIp } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { SteadyClock } from '../base/clock.ts'
import type { Identity, PeerProof } from '../secure/handshake.ts'
import { type Claimant, chooseOriginal, readTenure, type Tenure } from '../secure/tenure.ts'
import { count, field, flag, id, oneOf, optional, struct, text } from '../wire/check.ts'
import type { Connection, MemberPeer, PeerHandlers } from './connection.ts'

/** The node's side of the guard. It is told about other machines that use the node's keys. */
export interface CloneHooks {
  /** Returns the role of the key that this node presents to its peers. */
  readonly key: () => Claimant['key']
  /** Called when a copy of this node is running at `host`. */
  readonly onCopy: (host: string) => void
  /** Called when this machine is the copy, and the original is running at `host`. */
  readonly onOriginal: (host: string) => void
  /**
   * Called when a worker claims that the original is running at `host`. A worker may have been
   * stolen, so the claim must be verified by dialing that host.
   */
  readonly onRumor: (host: string) => void
}

export interface CloneGuardOptions {
  readonly identity: () => Identity
  /** Returns the open connections to a node. */
  readonly connectionsTo: (nodeId: NodeId) => readonly Connection[]
  /** Returns the control connections to the managers. */
  readonly managers: () => readonly Connection[]
  readonly hooks: CloneHooks | undefined
  readonly clock: SteadyClock
  readonly log: Log
  readonly onFault: (error: unknown) => void
}

type MemberProof = PeerProof & { readonly type: 'member' }

interface Challenger extends Claimant {
  readonly nodeId: NodeId
  readonly incarnation: string
  readonly host: string
}

/** An incumbent that keeps its place. */
interface Incumbent {
  readonly host: string
  /** False if it is not known yet which of the two agents is the copy. */
  readonly isOriginal: boolean
}

/**
 * How long an incumbent has to respond. Both timeouts must be shorter than the time for which the
 * challenger waits for the hello message.
 */
const tenureTimeoutMs = 3_000
const contestTimeoutMs = 3_500
/**
 * How long a challenger that has been admitted before waits for the other managers. It is usually
 * fleeing from a manager that has failed, and that manager will not respond. If a later response
 * names an incumbent, the challenger is disconnected then.
 */
const briefWaitMs = 100
/** The tenure of a connected agent that is too old to state one. It outranks only new machines. */
const unstatedTenure: Tenure = { heldMs: 1, isCopy: false }
const noTenure: Tenure = { heldMs: 0, isCopy: false }

const kinds = { tenure: 'node.tenure', contest: 'node.contest', copy: 'node.copy' } as const
const host = text(64)
const readCopyHost = field(kinds.copy, 'host', host)
const readChallenger = struct<Challenger>(kinds.contest, {
  nodeId: id<NodeId>,
  incarnation: text(64),
  host,
  key: oneOf('manager', 'worker'),
  heldMs: count(),
  isCopy: flag,
  epoch: optional(count()),
})
const readIncumbent = field(
  kinds.contest,
  'incumbent',
  optional(struct<Incumbent>('incumbent', { host, isOriginal: flag })),
)

export class CloneGuard {
  readonly #options: CloneGuardOptions

  constructor(options: CloneGuardOptions) {
    this.#options = options
  }

  readonly handlers: Pick<PeerHandlers, 'messages' | 'requests'> = {
    messages: {
      [kinds.copy]: {
        from: ['manager'],
        handle: (_peer, body) => this.#options.hooks?.onCopy(readCopyHost(body)),
      },
    },
    requests: {
      [kinds.tenure]: {
        from: ['manager', 'worker', 'newcomer'],
        handle: () => this.#options.identity().tenure ?? unstatedTenure,
      },
      [kinds.contest]: {
        from: ['manager'],
        handle: async (_peer, body) =>
          defined({ incumbent: await this.#contest(readChallenger(body)) }),
      },
    },
  }

  /**
   * Decides whether a connection may open after its handshake. Resolves with the error to send to
   * the peer if it may not.
   */
  async check(
    proof: MemberProof,
    from: { readonly host: string; readonly isDialer: boolean },
  ): Promise<CodedError | undefined> {
    const { identity, connectionsTo } = this.#options
    const { nodeId, role: key } = proof.certificate
    const { incarnation, tenure = noTenure, lane } = proof
    const challenger = { nodeId, incarnation, host: from.host, key, ...tenure }
    if (nodeId === identity().nodeId) this.#meet(challenger, from)
    if (nodeId === identity().nodeId || this.#isCopy) return runsTwice(nodeId)
    const isKnown = connectionsTo(nodeId).some((each) => incarnationOf(each) === incarnation)
    if (isKnown && !tenure.isCopy) return undefined
    const isAskingOthers = lane === 'control' && this.#ownKey() === 'manager'
    const isPatient = proof.tenure?.heldMs === 0
    const [here, elsewhere] = await Promise.all([
      this.#contest(challenger),
      isAskingOthers ? this.#contestElsewhere(challenger, { isPatient }) : undefined,
    ])
    if (tenure.isCopy || this.#isCopy) return runsTwice(nodeId)
    const incumbent = here ?? elsewhere
    return incumbent && this.#refusal(challenger, incumbent)
  }

  /** Notices that a peer has closed a connection because it takes this machine for a copy. */
  closed({ proof }: Connection, error: CodedError | undefined): void {
    const { identity, hooks } = this.#options
    const { copyOf, originalHost } = error?.detail ?? {}
    if (proof.type !== 'member' || typeof originalHost !== 'string') return
    if (copyOf !== identity().nodeId || parseIp(originalHost) === undefined) return
    if (proof.role === 'manager') hooks?.onOriginal(originalHost)
    else hooks?.onRumor(originalHost)
  }

  get #isCopy(): boolean {
    return this.#options.identity().tenure?.isCopy === true
  }

  #ownKey(): Claimant['key'] {
    return this.#options.hooks?.key() ?? 'worker'
  }

  /** Compares this agent with another agent that has proved to hold the keys of this node. */
  #meet(other: Challenger, { isDialer }: { readonly isDialer: boolean }): void {
    const { identity, hooks } = this.#options
    const { incarnation, tenure = noTenure } = identity()
    if (other.incarnation === incarnation || tenure.isCopy) return
    const own = { ...tenure, key: this.#ownKey() }
    // Both agents must reach the same result. The dialer has found the other agent at the node's
    // last known address, so the dialer loses a tie.
    const isOriginal = isDialer
      ? chooseOriginal(other, own) === 'challenger'
      : chooseOriginal(own, other) !== 'challenger'
    if (isOriginal) hooks?.onCopy(other.host)
    else hooks?.onOriginal(other.host)
  }

  /**
   * Compares the challenger with the run of its node that is connected to this node. Returns that
   * run if it keeps its place, and disconnects it otherwise.
   */
  async #contest(challenger: Challenger): Promise<Incumbent | undefined> {
    const { nodeId, incarnation } = challenger
    const held = this.#options
      .connectionsTo(nodeId)
      .filter((each) => each.mux.isUsable && incarnationOf(each) !== incarnation)
    const connection = held.find((each) => each.connectionClass === 'control') ?? held[0]
    const peer = connection?.peer()
    if (connection === undefined || peer === undefined) return undefined
    const tenure = challenger.isCopy ? unstatedTenure : await askTenure(connection)
    if (tenure === 'busy') return { host: peer.host, isOriginal: false }
    if (tenure === 'gone') {
      const restarted = new CodedError('unavailable', `node ${nodeId} has restarted`)
      // A connection that is closing gracefully may be followed by another one of the same run.
      for (const { mux } of held) if (mux.isUsable) mux.destroy(restarted)
      return undefined
    }
    const original = chooseOriginal({ ...tenure, key: peer.certificate.role }, challenger)
    if (original === 'challenger') {
      this.#disconnect(peer, { host: challenger.host, isOriginal: true })
      return undefined
    }
    if (original === 'incumbent' && this.#ownKey() === 'manager') {
      connection.mux.send(kinds.copy, { host: challenger.host })
    }
    return { host: peer.host, isOriginal: original === 'incumbent' }
  }

  /** Asks the other managers whether another run of the challenger's node is connected to them. */
  #contestElsewhere(
    challenger: Challenger,
    { isPatient }: { readonly isPatient: boolean },
  ): Promise<Incumbent | undefined> {
    const { managers, clock, onFault } = this.#options
    const others = managers().filter((each) => each.peer()?.nodeId !== challenger.nodeId)
    const { promise, resolve } = Promise.withResolvers<Incumbent | undefined>()
    const ask = async ({ mux }: Connection): Promise<void> => {
      try {
        const reply = await mux.request(kinds.contest, challenger, { timeoutMs: contestTimeoutMs })
        const incumbent = readIncumbent(reply)
        if (incumbent === undefined) return
        resolve(incumbent)
        this.#disconnect(challenger, incumbent)
      } catch (error) {
        // A manager that has failed or runs an older agent cannot name an incumbent.
        if (!(error instanceof CodedError)) onFault(error)
      }
    }
    void Promise.all(others.map(ask)).then(() => resolve(undefined))
    if (isPatient || others.length === 0) return promise
    return promise.finally(clock.after(briefWaitMs, () => resolve(undefined)))
  }

  #disconnect(loser: Pick<MemberPeer, 'nodeId' | 'incarnation' | 'host'>, winner: Incumbent): void {
    for (const connection of this.#options.connectionsTo(loser.nodeId)) {
      if (incarnationOf(connection) !== loser.incarnation) continue
      connection.mux.destroy(this.#refusal(loser, winner))
    }
  }

  #refusal({ nodeId, host }: Pick<MemberPeer, 'nodeId' | 'host'>, winner: Incumbent): CodedError {
    if (!winner.isOriginal) return runsTwice(nodeId)
    const originalHost = winner.host
    this.#options.log('warn', 'peer.copy-refused', { node: nodeId, host, originalHost })
    return new CodedError(
      'permission-denied',
      `node ${nodeId} runs twice: it is already running at ${originalHost}, so its state directory was copied to this machine`,
      // An older agent understands only `isExpelled`, which makes it stop its tasks.
      { detail: { isExpelled: true, copyOf: nodeId, originalHost } },
    )
  }
}

async function askTenure({ mux }: Connection): Promise<Tenure | 'busy' | 'gone'> {
  const recordsBefore = mux.recordsReceived()
  try {
    return readTenure(await mux.request(kinds.tenure, {}, { timeoutMs: tenureTimeoutMs }))
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (hasCode(error, 'unimplemented')) return unstatedTenure
    return mux.isUsable && mux.recordsReceived() > recordsBefore ? 'busy' : 'gone'
  }
}

function incarnationOf({ proof }: Connection): string | undefined {
  return proof.type === 'member' ? proof.incarnation : undefined
}

/** Returns a refusal that does not say which of the two agents is the copy. */
function runsTwice(nodeId: NodeId): CodedError {
  return new CodedError('unavailable', `two agents are running as node ${nodeId}`)
}
