// Joins this machine to a cluster with a join token. Nothing is kept unless a manager accepts the
// request. Once a manager has accepted the request, the cluster counts the node as a member even if
// the response is lost.

import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { makeId, type NodeId } from '../../core/base/id.ts'
import { seededRandom } from '../../core/base/random.ts'
import { isPrivateName } from '../../core/object/domains/host-name.ts'
import { outsideAddressesMax } from '../../core/object/node.ts'
import { joinState } from '../../core/raft/bootstrap.ts'
import { Backoff } from '../../net/base/backoff.ts'
import { answerJoinProbes } from '../../net/cluster/join-probe.ts'
import type { CallOptions, CallReply } from '../../net/cluster/newcomer-call.ts'
import { createPeers, type Peers } from '../../net/cluster/peers.ts'
import type { OtherProtocol } from '../../net/cluster/protocol-detection.ts'
import { type Address, formatAddress } from '../../net/cluster/tcp.ts'
import { type KeyPair, makeExchangeKeys } from '../../net/secure/crypto.ts'
import { type JoinAddress, joinPort, parseJoinToken } from '../../net/secure/join-token.ts'
import { parseHostPort, splitHostPort } from '../base/addresses.ts'
import type { Clock } from '../base/clock.ts'
import { stateLevel, version } from '../base/version.ts'
import { type AddressNotes, withContacts, withManagers } from '../keys/address-notes.ts'
import {
  type Addresses,
  eraseState,
  markFinished,
  markUnfinished,
  type NodeIdentity,
  saveIdentity,
} from '../keys/identity.ts'
import { ManagerKeys } from '../keys/manager-keys.ts'
import { NodeKeys } from '../keys/node-keys.ts'
import { type JoinGrant, type JoinRequestMessage, readGrant } from '../manager/join-service.ts'
import { realDisk } from '../storage/disk.ts'
import { makeManagerKeys, type StoredManagerKeys } from '../storage/keystore.ts'
import { saveMembers } from '../storage/members.ts'
import { httpsAddressesOf } from './https-address.ts'
import { ClusterNode } from './node.ts'
import type { NodeOptions } from './node-options.ts'

export interface JoinRequest {
  readonly token: string
  /**
   * The managers' addresses as host[:port]. If the list is empty, the addresses in the token are
   * used.
   */
  readonly remoteAddresses: readonly string[]
  readonly proxy?: string
  readonly listenOn: string
  readonly managerAddress: string
  /**
   * The node's address without a port. If it is empty, the local address of the connection to the
   * manager is used.
   */
  readonly address: string
  /** True if the user has not chosen the two addresses above. */
  readonly isAddressDefault: boolean
  readonly dataPathAddress?: string
  readonly addressNotes?: NodeIdentity['addressNotes']
  /** The daemon's own addresses, read before the addresses above. */
  readonly configured: Addresses
  readonly availability: 'active' | 'pause' | 'drain'
}

/**
 * The identity of a joining node. All retries use the same identity. A lost response therefore does
 * not create a second node, and a delayed earlier request does not conflict with the latest
 * request.
 */
export interface JoiningNode {
  readonly nodeId: NodeId
  readonly keys: KeyPair
  /** The keys to use if the token makes the node a manager. */
  readonly managerKeys: StoredManagerKeys
}

/** Only a manager that is slow takes this long. An unreachable one fails the connection after 3 s. */
const joinMsMax = 15_000
/** A manager reports a missing leader within this time. A shorter attempt would replace that cause with a timeout. */
const leaderlessAnswerMs = 5_000
const backoffLimits = { firstMs: 250, maxMs: 2_000 }

/** Generates the ID and keys of a joining node. */
export function makeJoiningNode(clock: Clock): JoiningNode {
  const nodeId = makeId<NodeId>(seededRandom(clock.randomBytes(16)))
  return { nodeId, keys: makeExchangeKeys(), managerKeys: makeManagerKeys() }
}

/**
 * Joins the cluster, and leaves no files behind on failure. Throws `bad-request` for a malformed
 * token. Throws the manager's error, in Swarm's wording, if the manager rejects the request. Throws
 * `unavailable` or `timeout` if no manager responds.
 */
export async function joinCluster(
  options: NodeOptions,
  request: JoinRequest,
  joining: JoiningNode,
): Promise<{ readonly node: ClusterNode; readonly warnings: readonly string[] }> {
  const { clock, stateDirectory: directory } = options
  const token = parseJoinToken(request.token)
  const addresses = managersOf(request, token.addresses)
  const place = { disk: realDisk, directory }
  const peers = createJoiningPeers(options, answerJoinProbes(joining.nodeId))
  let node: ClusterNode | undefined
  try {
    await markUnfinished(directory)
    const nodeKeys = await NodeKeys.make(place, { nowMs: clock.nowMs(), keys: joining.keys })
    const managerKeys = await ManagerKeys.make(place, joining.managerKeys)
    const call = { addresses, keys: joining.keys, token, kind: 'join' }
    const reply = await requestToJoin(peers, { call, request, joining, clock })
    const grant = readGrant(reply.value)
    // Release the port, because the new node is about to listen on it.
    await peers.close()
    const isManager = grant.role === 'manager'
    const identity = identityOf(joining.nodeId, { request, reply, grant })
    const initialState = isManager ? joinState(grant.epoch) : undefined
    if (initialState === undefined) await managerKeys.remove()
    else {
      const { beginLog } = await import('../manager/manager.ts')
      await beginLog(initialState, { directory, dataKeys: managerKeys.dataKeys, clock })
    }
    await saveMembers(directory, grant.table)
    await saveIdentity(directory, identity)
    // Mark the node's state on disk as complete before opening the node. The agent erases
    // incomplete state when it next starts. Once the node is open, it may vote in Raft, and its
    // state must then never be erased.
    await markFinished(directory)
    const keys = isManager ? { nodeKeys, managerKeys } : { nodeKeys }
    node = new ClusterNode(options, { identity, ...keys })
    node.trust.take(grant.table)
    await node.open(initialState)
    return { node, warnings: grant.warnings }
  } catch (error) {
    await node?.close()
    await eraseState(directory)
    throw error
  } finally {
    await peers.close()
  }
}

/** Creates the temporary peer connections of a machine that is not a member yet. */
export function createJoiningPeers(
  { clock, log, onFatal }: NodeOptions,
  others?: OtherProtocol,
): Peers {
  return createPeers({
    ...defined({ others }),
    identity: () => {
      throw new CodedError('internal', 'a joining node has no identity')
    },
    trust: { roleOf: () => undefined, clusterKeys: () => [] },
    admitGuest: () => {
      throw new CodedError(
        'unavailable',
        'this node is still joining and does not accept connections',
      )
    },
    handlers: { messages: {}, requests: {}, streams: {}, guests: {} },
    agentVersion: version,
    clock,
    log,
    onFault: onFatal,
  })
}

async function requestToJoin(
  peers: Peers,
  of: {
    readonly call: Omit<CallOptions, 'timeoutMs' | 'body'>
    readonly request: JoinRequest
    readonly joining: JoiningNode
    readonly clock: Clock
  },
): Promise<CallReply> {
  const { request, joining } = of
  const { address, availability, isAddressDefault } = request
  // Listen before sending the request, because managers test whether they can reach a new manager.
  // A failure to listen is not fatal yet, because a worker does not need to listen, and the node's
  // role is unknown until the response arrives.
  const listenError = await listenBefore(peers, request.listenOn)
  const body: JoinRequestMessage = {
    nodeId: joining.nodeId,
    managerKey: joining.managerKeys.managerKey.publicKey,
    managerAddress: listenError === undefined ? request.managerAddress : '',
    address,
    availability,
    stateLevel,
    isAddressDefault,
  }
  try {
    return await askUntilAnswered(peers, { ...of.call, body }, of.clock)
  } catch (error) {
    throw listenError !== undefined && hasCode(error, 'failed-precondition') ? listenError : error
  }
}

function identityOf(
  nodeId: NodeId,
  of: {
    readonly request: JoinRequest
    readonly reply: CallReply
    readonly grant: JoinGrant
  },
): NodeIdentity {
  const { request, reply, grant } = of
  const { clusterKey, successions } = reply
  const { dataPathAddress } = request
  const manager = { certificate: grant.managerCertificate, memberId: nodeId }
  const address = request.address === '' ? reply.localHost : request.address
  return {
    nodeId,
    clusterId: reply.certificate.clusterId,
    address:
      grant.managerAddress === undefined ? address : splitHostPort(grant.managerAddress).host,
    listenAddress: request.listenOn,
    managerAddress: grant.managerAddress ?? request.managerAddress,
    ...defined({ dataPathAddress }),
    addressNotes: withJoinAddresses(request.addressNotes, { request, reply }),
    configured: request.configured,
    epoch: grant.epoch,
    clusterKey,
    formerKeys: [],
    successions,
    certificate: grant.certificate,
    ...(grant.role === 'manager' ? { manager } : {}),
  }
}

/** Remembers the address at which the manager has responded, and the others that the user has given. */
export function withJoinAddresses(
  notes: AddressNotes | undefined,
  {
    request,
    reply,
  }: {
    readonly request: Pick<JoinRequest, 'remoteAddresses' | 'proxy'>
    readonly reply: CallReply
  },
): AddressNotes {
  const { found = [], shared = [] } = notes?.managers ?? {}
  const { nodeId: id } = reply.certificate
  const given = request.remoteAddresses.map((text) => formatAddress(parseHostPort(text, joinPort)))
  const others = found.filter((each) => each.id !== id).slice(0, outsideAddressesMax - 1)
  const known = { ...withContacts(notes, given), ...defined({ proxy: request.proxy }) }
  if (reply.address.tunnel !== undefined) return { ...known, domains: [reply.address.host] }
  const met = { id, address: formatAddress(reply.address) }
  return withManagers(known, { found: [met, ...others], shared })
}

/** Starts listening. If the address is unavailable, returns the error instead of throwing it. */
async function listenBefore(peers: Peers, address: string): Promise<CodedError | undefined> {
  try {
    await peers.listen(parseHostPort(address))
    return undefined
  } catch (error) {
    if (!hasCode(error, 'unavailable')) throw error
    return error
  }
}

/**
 * Sends the join request. If the response is lost or the managers are electing a leader, the request is
 * repeated with the same identity until the deadline passes.
 */
export async function askUntilAnswered(
  peers: Peers,
  call: Omit<CallOptions, 'timeoutMs'>,
  clock: Clock,
): Promise<CallReply> {
  const deadlineMs = clock.steadyMs() + joinMsMax
  const backoff = new Backoff(backoffLimits, clock)
  for (;;) {
    const timeoutMs = Math.ceil(deadlineMs - clock.steadyMs())
    try {
      return await peers.call({ ...call, timeoutMs })
    } catch (error) {
      if (error instanceof CodedError && error.detail['isOtherKey'] === true) {
        const text = `${error.message}; the token belongs to another cluster, or "agent ca --rotate" has revoked it: get a new token from a manager`
        throw new CodedError(error.code, text, { cause: error })
      }
      if (error instanceof CodedError && error.detail['isUnsent'] === true)
        throw withNatAdvice(error, call)
      const isLost = error instanceof CodedError && error.detail['isLost'] === true
      const pauseMs = backoff.nextMs()
      if (!isLost && !hasCode(error, 'no-leader')) throw error
      const attemptMs = isLost ? pauseMs : leaderlessAnswerMs
      if (clock.steadyMs() + pauseMs + attemptMs > deadlineMs) throw error
      await clock.sleep(pauseMs)
    }
  }
}

function withNatAdvice(
  error: CodedError,
  { addresses, token }: Omit<CallOptions, 'timeoutMs'>,
): CodedError {
  const isPrivateDefault = ({ host }: JoinAddress): boolean =>
    isPrivateName(host) && token.addresses.some((each) => each.host === host)
  if (error.detail['isOfProxy'] === true || !addresses.every(isPrivateDefault)) return error
  // The manager's reply would go into that network, so no node learns of the attempt.
  const ofSubnet =
    error.code === 'timeout'
      ? `; the manager also cannot reply if this machine's address is in the subnet of a cluster network, which "agent network inspect" shows`
      : ''
  const text = `${error.message}; this is a private address, so if the manager is in a cloud or behind NAT, specify its public address: "agent join TOKEN PUBLIC-ADDRESS"${ofSubnet}`
  return new CodedError(error.code, text, { cause: error })
}

/**
 * Returns the addresses to dial: those of the request, or else those of the token. Any of their DNS names may
 * also lead to the managers through HTTPS.
 */
export function managersOf(
  { remoteAddresses, proxy }: Pick<JoinRequest, 'remoteAddresses' | 'proxy'>,
  known: readonly JoinAddress[],
): readonly Address[] {
  const given = remoteAddresses.map((text) => parseHostPort(text, joinPort))
  const addresses = given.length > 0 ? given : known
  if (addresses.length > 0)
    return [...addresses, ...httpsAddressesOf([...given, ...known], proxy, { isRequired: !!proxy })]
  throw new CodedError(
    'bad-request',
    'this join token does not contain a manager address; specify one, as in "agent join TOKEN HOST:2377"',
  )
}
