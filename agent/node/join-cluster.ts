// Join: a node that belongs to no cluster becomes a member of one, by its token alone. Until a
// manager has said yes nothing is kept; after that it is a member, whatever happens to the answer.

import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { makeId, type NodeId } from '../../core/base/id.ts'
import { seededRandom } from '../../core/base/random.ts'
import { joinState } from '../../core/raft/bootstrap.ts'
import type { CallOptions, CallReply } from '../../net/cluster/newcomer-call.ts'
import { createPeers, type Peers } from '../../net/cluster/peers.ts'
import { type KeyPair, makeExchangeKeys } from '../../net/secure/crypto.ts'
import { type JoinAddress, joinPort, parseJoinToken } from '../../net/secure/join-token.ts'
import { parseHostPort } from '../base/addresses.ts'
import type { Clock } from '../base/clock.ts'
import { stateLevel, version } from '../base/version.ts'
import {
  eraseState,
  markFinished,
  markUnfinished,
  type NodeIdentity,
  saveIdentity,
} from '../keys/identity.ts'
import { ManagerKeys } from '../keys/manager-keys.ts'
import { NodeKeys } from '../keys/node-keys.ts'
import { type JoinGrant, type JoinRequestMessage, readGrant } from '../manager/join-service.ts'
import { beginLog } from '../manager/manager.ts'
import { realDisk } from '../storage/disk.ts'
import { makeManagerKeys, type StoredManagerKeys } from '../storage/keystore.ts'
import { saveMembers } from '../storage/members.ts'
import { ClusterNode } from './node.ts'
import type { NodeOptions } from './node-options.ts'
import { addressesOf } from './resume-node.ts'

export interface JoinRequest {
  readonly token: string
  /** host[:port] of managers; those of the token when there are none. */
  readonly remoteAddresses: readonly string[]
  readonly listenOn: string
  readonly managerAddress: string
  /** Without port; empty: as the managers see it. */
  readonly address: string
  readonly dataPathAddress?: string
  readonly availability: 'active' | 'pause' | 'drain'
}

/**
 * Who asks. One whose answer was lost asks again as the same, and so becomes no second node; and what
 * managers only now find time for, of an earlier try, says nothing else than the last one.
 */
export interface JoiningNode {
  readonly nodeId: NodeId
  readonly keys: KeyPair
  /** For the case that its token makes it a manager. */
  readonly managerKeys: StoredManagerKeys
}

const joinMsMax = 4_500
const retryMs = 250

/** Draws who asks. */
export function makeJoiningNode(clock: Clock): JoiningNode {
  const nodeId = makeId<NodeId>(seededRandom(clock.randomBytes(16)))
  return { nodeId, keys: makeExchangeKeys(), managerKeys: makeManagerKeys() }
}

/**
 * Makes this node a member. Leaves nothing behind when it throws: bad-request for a token that
 * cannot be, in Swarm's words what the managers say, unavailable or timeout if none answers.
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
  const peers = createJoiningPeers(options)
  let node: ClusterNode | undefined
  try {
    await markUnfinished(directory)
    const nodeKeys = await NodeKeys.make(place, { nowMs: clock.nowMs(), keys: joining.keys })
    const managerKeys = await ManagerKeys.make(place, joining.managerKeys)
    const call = { addresses, keys: joining.keys, token, kind: 'join' }
    const reply = await requestToJoin(peers, { call, request, joining, clock })
    const grant = readGrant(reply.value)
    // Its port is the node's own from here on.
    await peers.close()
    const isManager = grant.role === 'manager'
    const identity = identityOf(joining.nodeId, { request, reply, grant, options })
    const initialState = isManager ? joinState(grant.epoch) : undefined
    if (initialState === undefined) await managerKeys.remove()
    else await beginLog(initialState, { directory, dataKeys: managerKeys.dataKeys, clock })
    await saveMembers(directory, grant.table)
    await saveIdentity(directory, identity)
    // Before it opens: from then on it may vote, and must not be erased.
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

/** The connections of a machine that is no member yet. */
function createJoiningPeers({ clock, log, onFatal }: NodeOptions): Peers {
  return createPeers({
    identity: () => {
      throw new CodedError('internal', 'a joining node has no identity')
    },
    trust: { roleOf: () => undefined, clusterKeys: () => [] },
    admitGuest: () => {
      throw new CodedError('unavailable', 'a joining node lets nobody in')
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
  const { address, availability } = request
  // The managers try whether they reach a manager to be, so it listens before it asks. What keeps
  // it from that concerns no worker, and only the answer tells which of the two it becomes.
  const listenError = await listenBefore(peers, request.listenOn)
  const body: JoinRequestMessage = {
    nodeId: joining.nodeId,
    managerKey: joining.managerKeys.managerKey.publicKey,
    managerAddress: listenError === undefined ? request.managerAddress : '',
    address,
    availability,
    stateLevel,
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
    readonly options: NodeOptions
  },
): NodeIdentity {
  const { request, reply, grant } = of
  const { clusterKey, successions } = reply
  const { dataPathAddress } = request
  const manager = { certificate: grant.managerCertificate, memberId: nodeId }
  return {
    nodeId,
    clusterId: reply.certificate.clusterId,
    address: request.address === '' ? reply.localHost : request.address,
    listenAddress: request.listenOn,
    managerAddress: request.managerAddress,
    ...defined({ dataPathAddress }),
    configured: addressesOf(of.options),
    epoch: grant.epoch,
    clusterKey,
    formerKeys: [],
    successions,
    certificate: grant.certificate,
    ...(grant.role === 'manager' ? { manager } : {}),
  }
}

/** Listens already; returns why it cannot. */
async function listenBefore(peers: Peers, address: string): Promise<CodedError | undefined> {
  try {
    await peers.listen(parseHostPort(address))
    return undefined
  } catch (error) {
    if (!hasCode(error, 'unavailable')) throw error
    return error
  }
}

/** Asks again, as the same node, while the answer was lost on its way and there is time. */
async function askUntilAnswered(
  peers: Peers,
  call: Omit<CallOptions, 'timeoutMs'>,
  clock: Clock,
): Promise<CallReply> {
  const deadlineMs = clock.steadyMs() + joinMsMax
  for (;;) {
    const timeoutMs = deadlineMs - clock.steadyMs()
    try {
      return await peers.call({ ...call, timeoutMs })
    } catch (error) {
      const isLost = error instanceof CodedError && error.detail['isLost'] === true
      if (!isLost || clock.steadyMs() + retryMs * 2 > deadlineMs) throw error
      await clock.sleep(retryMs)
    }
  }
}

function managersOf(
  request: JoinRequest,
  known: readonly JoinAddress[],
): readonly { readonly host: string; readonly port: number }[] {
  const given = request.remoteAddresses.map((text) => parseHostPort(text, joinPort))
  const addresses = given.length > 0 ? given : known
  if (addresses.length > 0) return addresses
  throw new CodedError(
    'bad-request',
    'this join token names no address of a manager: give one, as in "agent join TOKEN HOST:2377"',
  )
}
