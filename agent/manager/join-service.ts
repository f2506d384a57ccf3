// Join service: lets new nodes into the cluster. A joining node has one of the two tokens; which one it
// is says whether it becomes a worker or a manager. It gets certificates for its keys, and the member
// table.

import { parseNodeAddress } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { noLeader } from '../../core/base/no-leader.ts'
import type { Command } from '../../core/command/command.ts'
import type { Epoch } from '../../core/raft/types.ts'
import type { Newcomer, PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { CertificateRole } from '../../net/secure/certificate.ts'
import { keyBytes } from '../../net/secure/crypto.ts'
import { bytes, id, oneOf, optional, shown, struct, text } from '../../net/wire/check.ts'
import { readEpoch } from '../../net/wire/raft-messages.ts'
import { stateLevel } from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'
import { certify } from '../keys/certify.ts'
import type { LeaderClient } from './leader-client.ts'
import type { Manager } from './manager.ts'
import { signTableOf } from './member-table.ts'
import { clusterOf } from './session-welcome.ts'
import { createTokenCheck, type TokenCheck } from './token-check.ts'

/** What a joining node says of itself. It draws its id, so that it may ask again and be the same. */
export interface JoinRequestMessage {
  readonly nodeId: NodeId
  /** Of the manager that it becomes if its token says so. */
  readonly managerKey: Uint8Array
  /** Empty if it cannot listen, and so can be no manager. */
  readonly managerAddress: string
  /** Without port; empty: as the connection shows it. */
  readonly address: string
  readonly availability: 'active' | 'pause' | 'drain'
  /** The highest that its agent knows; absent: 1. */
  readonly stateLevel?: number
}

export interface JoinGrant {
  readonly role: CertificateRole
  readonly certificate: Uint8Array
  readonly managerCertificate: Uint8Array
  readonly table: Uint8Array
  readonly epoch: Epoch
  /** Remarks for the administrator. */
  readonly warnings: readonly string[]
}

const readJoinRequest = struct<JoinRequestMessage>('join', {
  nodeId: id,
  managerKey: bytes(keyBytes),
  managerAddress: text(300),
  address: shown(256),
  availability: oneOf('active', 'pause', 'drain'),
  stateLevel: optional(stateLevel),
})

/** Reads a manager's response to a join request. Throws bad-request. */
export const readGrant = struct<JoinGrant>('grant', {
  role: oneOf('worker', 'manager'),
  certificate: bytes({ max: 1024 }),
  managerCertificate: bytes({ max: 1024 }),
  table: bytes({ max: 8 * 1024 * 1024 }),
  epoch: readEpoch,
  warnings: (value) => (Array.isArray(value) ? value.map(String) : []),
})

export interface JoinService {
  /** The role that a token's secret gives. Throws no-leader, else in Swarm's words. */
  readonly admitGuest: (secret: string) => Promise<CertificateRole>
  /** What joining nodes may ask of a manager. */
  readonly handlers: PeerHandlers['guests']
}

export interface JoinServiceParts {
  /** Throws on a node that is none now. */
  readonly manager: () => Manager
  readonly leaderClient: () => LeaderClient | undefined
  readonly clock: Clock
  readonly peers: Pick<Peers, 'probe'>
  readonly log: Log
}

/** The joining node waits 4.5 s in all. */
const probeMsMax = 1_500
const answerMsMax = 2_500

export function createJoinService(parts: JoinServiceParts): JoinService {
  const tokens = createTokenCheck(parts.leaderClient, parts.clock)
  return {
    admitGuest: (secret) => inTime(parts.clock, tokens.atHandshake(secret)),
    handlers: {
      join: (node, body) => admit(node, { ...parts, tokens, request: readJoinRequest(body) }),
    },
  }
}

async function admit(
  joining: Newcomer,
  parts: JoinServiceParts & { readonly tokens: TokenCheck; readonly request: JoinRequestMessage },
): Promise<JoinGrant> {
  const { request, tokens, clock, log } = parts
  const { machine, leaderClient, tags } = parts.manager()
  const { nodeId: id, managerAddress, availability } = request
  const { role, key, secret } = joining
  const isManager = role === 'manager'
  tags.check(id)
  if (isManager) await checkReachable(managerAddress, parts)
  const command: Command = {
    type: 'node.join',
    id,
    role,
    availability,
    keys: { worker: key, ...(isManager ? { manager: request.managerKey } : {}) },
    ...(isManager ? { managerAddress } : {}),
    address: request.address === '' ? joining.host : request.address,
    ...defined({ stateLevel: request.stateLevel }),
  }
  const submitted = tokens.atRequest(secret).then(() => leaderClient.submit(command))
  const { warnings } = await inTime(clock, submitted)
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
    warnings,
  }
}

/** A manager that the others cannot dial is none. Throws failed-precondition, unavailable in Swarm's words. */
async function checkReachable(managerAddress: string, { peers }: JoinServiceParts): Promise<void> {
  const address = parseNodeAddress(managerAddress)
  if (address === undefined) {
    const text = 'a manager needs an address that the other managers reach: see --listen-addr'
    throw new CodedError('failed-precondition', text)
  }
  try {
    await peers.probe(address, probeMsMax)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    const text = `could not connect to prospective new cluster member using its advertised address: ${error.message}; name one that the managers reach with --advertise-addr, and open its port`
    throw new CodedError('unavailable', text, { cause: error })
  }
}

/** Waits for the leader's answer, and gives up before the joining node does, so that it is told why. */
function inTime<T>(clock: Clock, answer: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const cancel = clock.after(answerMsMax, () => reject(noLeader()))
    answer.then(resolve, reject).finally(cancel)
  })
}
