// Admits new nodes to the cluster. A joining node presents the worker token, the manager token or a
// named token, which determines the node's role. In return, the node receives the member table
// and certificates for its keys. A former member can use a token to be re-admitted with its ID.

import { parseNodeAddress } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { ClusterId, CredentialId, NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { noLeader } from '../../core/base/no-leader.ts'
import type { Command } from '../../core/command/command.ts'
import { readmitCommand } from '../../core/command/readmit.ts'
import { tokenRefusal } from '../../core/command/token-refusal.ts'
import { isJoiningWith, stateOfToken } from '../../core/object/access/credential.ts'
import type { Epoch } from '../../core/raft/types.ts'
import type { View } from '../../core/store/view.ts'
import type { Newcomer, PeerHandlers } from '../../net/cluster/connection.ts'
import { probeJoiningNode } from '../../net/cluster/join-probe.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { type Address, formatAddress } from '../../net/cluster/tcp.ts'
import {
  type CertificateRole,
  certificateBytesMax,
  followSuccessions,
  isSignedBy,
  readSuccession,
  readUnverified,
  type Succession,
} from '../../net/secure/certificate.ts'
import { keyBytes } from '../../net/secure/crypto.ts'
import { successionsMax } from '../../net/secure/handshake.ts'
import {
  bytes,
  flag,
  id,
  list,
  oneOf,
  optional,
  shown,
  struct,
  text,
} from '../../net/wire/check.ts'
import { readEpoch } from '../../net/wire/raft-messages.ts'
import { stateLevel } from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'
import { certify } from '../keys/certify.ts'
import type { LeaderClient } from './leader-client.ts'
import type { Manager } from './manager.ts'
import { signTableOf } from './member-table.ts'
import { clusterOf } from './session-welcome.ts'
import { createTokenCheck, findNamedToken, type TokenCheck } from './token-check.ts'

/**
 * The request of a joining node. The node chooses its own random ID, so the managers can recognize
 * a repeated request.
 */
export interface JoinRequestMessage {
  readonly nodeId: NodeId
  /** The public key that the node will use as a manager if it has the manager token. */
  readonly managerKey: Uint8Array
  /**
   * The address at which other managers can reach the node. It is empty if the node cannot listen
   * and therefore cannot be a manager.
   */
  readonly managerAddress: string
  /** The node's address without a port. If it is empty, the connection's remote address is used. */
  readonly address: string
  readonly availability: 'active' | 'pause' | 'drain'
  /**
   * The highest version of the managers' stored data that the node's agent supports. The default is
   * 1.
   */
  readonly stateLevel?: number
  /**
   * True if the user has not chosen `managerAddress`. The node then answers probes (join-probe.ts), and
   * accepts another address in the grant.
   */
  readonly isAddressDefault?: boolean
}

/** The request of a node that wants to keep its ID. It connects with its current worker key. */
export interface ReadmitRequestMessage
  extends Pick<JoinRequestMessage, 'nodeId' | 'address' | 'availability'> {
  readonly clusterId: ClusterId
  /** The node's worker certificate, and the key rotations that lead to the key that signed it. */
  readonly certificate: Uint8Array
  readonly successions: readonly Succession[]
}

export interface JoinGrant {
  readonly role: CertificateRole
  readonly certificate: Uint8Array
  readonly managerCertificate: Uint8Array
  readonly table: Uint8Array
  readonly epoch: Epoch
  /** The address that a new manager must advertise, because its default address is behind NAT. */
  readonly managerAddress?: string
  /** Warnings to show to the operator. */
  readonly warnings: readonly string[]
}

const readJoinRequest = struct<JoinRequestMessage>('join', {
  nodeId: id,
  managerKey: bytes(keyBytes),
  managerAddress: text(300),
  address: shown(256),
  availability: oneOf('active', 'pause', 'drain'),
  stateLevel: optional(stateLevel),
  isAddressDefault: optional(flag),
})

const readReadmitRequest = struct<ReadmitRequestMessage>('readmit', {
  nodeId: id,
  clusterId: id,
  certificate: bytes({ max: certificateBytesMax }),
  successions: list(readSuccession, successionsMax),
  address: shown(256),
  availability: oneOf('active', 'pause', 'drain'),
})

/** Parses a manager's response to a join request. Throws `bad-request`. */
export const readGrant = struct<JoinGrant>('grant', {
  role: oneOf('worker', 'manager'),
  certificate: bytes({ max: 1024 }),
  managerCertificate: bytes({ max: 1024 }),
  table: bytes({ max: 8 * 1024 * 1024 }),
  epoch: readEpoch,
  managerAddress: optional(text(300)),
  warnings: (value) => (Array.isArray(value) ? value.map(String) : []),
})

export interface JoinService {
  /**
   * Returns the role that a token's secret grants. Throws `no-leader`, or an error with Swarm's
   * message.
   */
  readonly admitGuest: (secret: string) => Promise<CertificateRole>
  /** The handlers for the requests that joining nodes send to a manager. */
  readonly handlers: PeerHandlers['guests']
}

export interface JoinServiceParts {
  /** Returns this node's manager. Throws if the node is not currently a manager. */
  readonly manager: () => Manager
  readonly leaderClient: () => LeaderClient | undefined
  readonly clock: Clock
  readonly peers: Pick<Peers, 'probe'>
  readonly log: Log
}

/**
 * The sum of these two timeouts must be less than 4.5 s, which is how long the oldest released node
 * waits for a response.
 */
const probeMsMax = 1_500
const answerMsMax = 2_500

export function createJoinService(parts: JoinServiceParts): JoinService {
  const tokens = createTokenCheck(parts.leaderClient, parts.clock)
  return {
    admitGuest: (secret) => withLeaderTimeout(parts, tokens.atHandshake(secret)),
    handlers: {
      join: (node, body) => admit(node, { ...parts, tokens, request: readJoinRequest(body) }),
      readmit: (node, body) =>
        readmit(node, { ...parts, tokens, request: readReadmitRequest(body) }),
    },
  }
}

async function admit(
  joining: Newcomer,
  parts: JoinServiceParts & { readonly tokens: TokenCheck; readonly request: JoinRequestMessage },
): Promise<JoinGrant> {
  const { request, tokens, clock, log } = parts
  const { machine, leaderClient, tags } = parts.manager()
  const { nodeId: id, availability } = request
  const { role, key, secret } = joining
  const isManager = role === 'manager'
  tags.check(id)
  const address = request.address === '' ? joining.host : request.address
  const checkToken = () => checkNamedToken(leaderClient, { secret, id, address })
  // An expired token must not make this manager connect to an address.
  if (isManager) checkToken()
  const managerAddress = isManager ? await findManagerAddress(request, joining, parts) : undefined
  const isReplaced = managerAddress !== undefined && managerAddress !== request.managerAddress
  const command: Command = {
    type: 'node.join',
    id,
    role,
    availability,
    keys: { worker: key, ...(isManager ? { manager: request.managerKey } : {}) },
    ...defined({ managerAddress }),
    address,
    ...defined({ stateLevel: request.stateLevel }),
  }
  const submitted = tokens
    .atRequest(secret)
    .then(() => leaderClient.submit({ ...command, ...defined({ tokenId: checkToken() }) }))
  const { warnings } = await withLeaderTimeout(parts, submitted)
  for (const warning of warnings) log('warn', 'join.warning', { node: id, warning })
  const cluster = clusterOf(machine)
  const sign = (as: CertificateRole, publicKey: Uint8Array): Uint8Array =>
    certify(cluster, machine, { id, role: as, key: publicKey, nowMs: clock.nowMs() })
  return {
    role,
    certificate: sign('worker', key),
    managerCertificate: isManager ? sign('manager', request.managerKey) : new Uint8Array(0),
    table: signTableOf(machine).signed,
    epoch: machine.raft.epoch,
    ...(isReplaced && { managerAddress }),
    warnings: isReplaced ? [...warnings, natWarning(request, managerAddress)] : warnings,
  }
}

function natWarning({ managerAddress }: JoinRequestMessage, instead: string): string {
  return `This manager advertises ${instead}, because the cluster cannot reach it at ${managerAddress}. If that public address changes, set the new one with --advertise-addr.`
}

async function readmit(
  joining: Newcomer,
  parts: JoinServiceParts & {
    readonly tokens: TokenCheck
    readonly request: ReadmitRequestMessage
  },
): Promise<JoinGrant> {
  const { request, tokens, clock, log } = parts
  const { machine, leaderClient, tags } = parts.manager()
  const { nodeId: id, clusterId, certificate, successions, availability } = request
  const { key, secret, host } = joining
  const submit = async (): Promise<CertificateRole> => {
    const tokenRole = await tokens.atRequest(secret)
    const cluster = clusterOf(machine)
    if (cluster.id !== clusterId) {
      const text = `the token belongs to cluster ${cluster.id}, but this node belongs to cluster ${clusterId}; to move the node, run "agent leave --force" here, which removes its task containers, and join again`
      throw new CodedError('failed-precondition', text)
    }
    tags.check(id)
    const { publicKey } = cluster.key
    const signers = [publicKey, followSuccessions(publicKey, successions)]
    const claim = isSignedBy(certificate, signers) ? readUnverified(certificate) : undefined
    const address = request.address === '' ? host : request.address
    const index = machine.appliedIndex
    const tokenId = checkNamedToken(leaderClient, { secret, id, address })
    const readmission = { id, key, tokenRole, claim, address, availability, index }
    await leaderClient.submit(
      readmitCommand(machine.view, { ...readmission, ...defined({ tokenId }) }),
    )
    return tokenRole
  }
  const tokenRole = await withLeaderTimeout(parts, submit())
  log('info', 'join.readmitted', { node: id, host, token: tokenRole })
  const node = { id, role: 'worker', key, nowMs: clock.nowMs() } as const
  return {
    role: 'worker',
    certificate: certify(clusterOf(machine), machine, node),
    managerCertificate: new Uint8Array(0),
    table: signTableOf(machine).signed,
    epoch: machine.raft.epoch,
    warnings: tokenRole === 'manager' ? [managerTokenWarning(machine.view, secret)] : [],
  }
}

/**
 * Returns the ID of a named token, or undefined for a built-in token. Throws and records the
 * rejection if the token is expired or used up. The leader checks again when it counts the use.
 */
function checkNamedToken(
  leaderClient: LeaderClient,
  joining: { readonly secret: string; readonly id: NodeId; readonly address: string },
): CredentialId | undefined {
  const { view } = leaderClient.stale()
  const token = findNamedToken(view, joining.secret)
  if (token === undefined) return undefined
  const state = stateOfToken(token, leaderClient.leaderTime().nowMs)
  const node = view.get('node', joining.id)
  // A node that has taken one of the uses needs no second use to be re-admitted.
  const hasUse = state === 'used-up' ? node?.joinToken?.id === token.id : isJoiningWith(node, token)
  if (state === 'active' || hasUse) return token.id
  // The machine is rejected even if the cluster cannot record it.
  leaderClient
    .submit({ type: 'token.rejected', id: token.id, address: joining.address })
    .catch((error: unknown) => {
      if (!(error instanceof CodedError)) throw error
    })
  throw tokenRefusal(token, state)
}

function managerTokenWarning(view: View, secret: string): string {
  const name = findNamedToken(view, secret)?.name
  return name === undefined
    ? 'This worker has seen the manager token. To replace the token, run "agent token manager --rotate" on a manager.'
    : `This worker has seen a manager token. To remove the token, run "agent token rm ${name}" on a manager.`
}

/**
 * Returns the address at which the new manager accepts connections. In place of a default address, it
 * may be the address from which the request came. Throws `failed-precondition`, or `unavailable` with
 * Swarm's text.
 */
async function findManagerAddress(
  { nodeId, managerAddress, isAddressDefault }: JoinRequestMessage,
  { host }: Newcomer,
  { peers, clock }: JoinServiceParts,
): Promise<string> {
  const address = parseNodeAddress(managerAddress)
  if (address === undefined) {
    const text =
      'a manager needs an address that the other managers can reach; set one with --listen-addr'
    throw new CodedError('failed-precondition', text)
  }
  const probe = async (to: Address): Promise<CodedError | undefined> => {
    try {
      if (isAddressDefault === true) await probeJoiningNode(to, { nodeId, timers: clock })
      else await peers.probe(to, probeMsMax)
      return undefined
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      return error
    }
  }
  const failure = await probe(address)
  if (failure === undefined) return managerAddress
  const seen = { host, port: address.port }
  const isBehindNat = isAddressDefault === true && host !== address.host
  if (isBehindNat && (await probe(seen)) === undefined) return formatAddress(seen)
  const remedy = isBehindNat
    ? `this machine is behind NAT, so forward TCP port ${address.port} of ${host} to it, or join with the worker token`
    : 'use --advertise-addr to set an address that the managers can reach, and open its port in the firewall'
  const text = `could not connect to prospective new cluster member using its advertised address: ${failure.message}; ${remedy}`
  throw new CodedError('unavailable', text, { cause: failure })
}

/**
 * Waits for the leader's response, with a timeout. This timeout is shorter than the joining node's
 * own timeout, so that the node learns the reason for the failure.
 */
function withLeaderTimeout<T>(
  { clock, leaderClient }: JoinServiceParts,
  answer: Promise<T>,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const cancel = clock.after(answerMsMax, () => reject(leaderClient()?.lateError() ?? noLeader()))
    answer.then(resolve, reject).finally(cancel)
  })
}
