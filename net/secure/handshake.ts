// Defines the payloads of the three Noise handshake messages, and the checks that each side makes
// before it continues. The responder authenticates first. Only then does the initiator send its
// certificate. An initiator that is joining the cluster sends the secret of its join token instead.
//
//   initiator                                    responder
//     | -- 1: empty payload -------------------> |
//     | <- 2: cluster key, certificate --------- |
//     |    checks the cluster and membership     |
//     | -- 3: certificate or token secret -----> |
//     |                                          |  checks the membership or the secret
//     | <- first record: accepted, or an error - |
//
// This is a pure state machine. secure-stream.ts handles the sockets and timeouts.

import { CodedError } from '../../core/base/error.ts'
import type { ClusterId, NodeId } from '../../core/base/id.ts'
import { limits as coreLimits } from '../../core/base/limits.ts'
import { encodeText } from '../../core/base/text.ts'
import {
  bytes,
  field,
  list,
  oneOf,
  type Shape,
  struct,
  text,
  union,
  withDefault,
} from '../wire/check.ts'
import { decode, encode } from '../wire/codec.ts'
import { errorCode } from '../wire/messages.ts'
import {
  type Certificate,
  type CertificateRole,
  certificateBytesMax,
  decodeCertificate,
  followSuccessions,
  isSignedBy,
  readSuccession,
  type Succession,
} from './certificate.ts'
import { isEqual, type KeyPair, keyBytes } from './crypto.ts'
import { checkFingerprint, type JoinToken } from './join-token.ts'
import { createNoise, type Noise, type NoiseResult } from './noise.ts'

/**
 * The kinds of connection between two nodes. `control` and `bulk` connections multiplex messages,
 * requests and streams. A `ports` connection carries the traffic of published ports, and uses raw
 * system calls instead of Node's sockets.
 */
export const connectionClasses = ['control', 'bulk', 'ports'] as const
export type ConnectionClass = (typeof connectionClasses)[number]

/**
 * A peer's role according to the local member table. A `newcomer` has a certificate that is newer
 * than the table. A newcomer is allowed to use only overlay networks and relaying.
 */
export type PeerRole = 'manager' | 'worker' | 'newcomer'

/** A node's identity and credentials. */
export interface Identity {
  readonly clusterId: ClusterId
  readonly nodeId: NodeId
  /** The node's long-lived X25519 key pair. */
  readonly keys: KeyPair
  /** The node's encoded and signed certificate. */
  readonly certificate: Uint8Array
  /** The cluster's newest public key, as far as this node knows. */
  readonly clusterKey: Uint8Array
  /** The chain of signatures that leads from earlier cluster keys to `clusterKey`. */
  readonly successions: readonly Succession[]
  /**
   * An ID that changes every time the agent starts. Peers use it to distinguish a restarted node
   * from a clone that has the same identity.
   */
  readonly incarnation: string
}

/** The peer's identity, as established by the handshake. */
export type PeerProof =
  | {
      readonly type: 'member'
      readonly certificate: Certificate
      readonly role: PeerRole
      readonly incarnation: string
      readonly lane: ConnectionClass
      /**
       * The newest cluster key, found by following the chain of key rotations (successions) that
       * the peer has sent.
       */
      readonly clusterKey: Uint8Array
      readonly successions: readonly Succession[]
    }
  | {
      readonly type: 'guest'
      /** The public key of the joining node. A certificate will be issued for this key. */
      readonly key: Uint8Array
      /** Whether the newcomer presented the worker token or the manager token. */
      readonly role: CertificateRole
      readonly secret: string
    }

/** Decides which peers a member trusts. */
export interface TrustPolicy {
  /**
   * Returns the node's role in the member table, or undefined if the node is not a member with this
   * certificate.
   */
  readonly roleOf: (certificate: Certificate) => PeerRole | undefined
  /** Reports whether the member has replaced the key in this certificate with a newer key. */
  readonly isSuperseded?: (certificate: Certificate) => boolean
  /** Returns the cluster keys that may have signed a certificate, newest first. */
  readonly clusterKeys: () => readonly Uint8Array[]
}

export type InitiatorOptions =
  | {
      readonly type: 'member'
      readonly identity: Identity
      readonly trust: TrustPolicy
      readonly lane: ConnectionClass
      /** The node that is expected at the address. If it is undefined, any manager is accepted. */
      readonly nodeId?: NodeId | undefined
      /** Without `nodeId`, accepts any member instead of only a manager. */
      readonly isAnyMember?: boolean
    }
  | { readonly type: 'guest'; readonly keys: KeyPair; readonly token: JoinToken }

export interface HandshakeResponderOptions {
  readonly identity: Identity
  readonly trust: TrustPolicy
  /**
   * Returns the role that a token's secret grants. Throws a CodedError if the secret is invalid.
   */
  readonly admitGuest: (secret: string) => CertificateRole | Promise<CertificateRole>
}

/**
 * The size limits of the three handshake messages. They are checked before a message is buffered.
 */
export const handshakeBytesMax: readonly [number, number, number] = [96, 4096, 4096]
/**
 * The size limit of the responder's first encrypted record, which accepts or rejects the
 * connection.
 */
export const verdictBytesMax = 2048
/**
 * The maximum number of cluster key rotations that a handshake carries. Only an administrator can
 * rotate the key.
 */
export const successionsMax = coreLimits.formerKeysMax

const limits = { bytesMax: 4096, depthMax: 4, itemsMax: 256 }
const prologue = encodeText('skep channel 1')
const nothing = new Uint8Array(0)

/**
 * The initiator's side of a handshake. Each call takes one complete message, and a CodedError
 * aborts the handshake.
 */
export interface HandshakeInitiator {
  readonly first: () => Uint8Array
  readonly third: (second: Uint8Array) => { readonly message: Uint8Array } & Outcome
}

/** The responder's side of a handshake. */
export interface HandshakeResponder {
  readonly second: (first: Uint8Array) => Uint8Array
  /**
   * Checks the third message. A rejected initiator still gets session keys, so that the reason can
   * be sent to it. Throws `bad-request` only if the message is malformed.
   */
  readonly finish: (third: Uint8Array) => Promise<Outcome | HandshakeRefusal>
}

export interface Outcome {
  readonly noise: NoiseResult
  readonly peer: PeerProof
}

export interface HandshakeRefusal {
  readonly noise: NoiseResult
  readonly refusal: CodedError
}

export function createInitiator(options: InitiatorOptions): HandshakeInitiator {
  const staticKeys = options.type === 'member' ? options.identity.keys : options.keys
  const noise = createNoise({ side: 'initiator', staticKeys, prologue })
  return {
    first: () => noise.write(nothing),
    third: (second) => {
      const responder = readIntroduction(noise.read(second))
      const peer =
        options.type === 'member'
          ? checkResponder(responder, options)
          : checkByToken(responder, options)
      if (!isEqual(peer.certificate.key, noise.peersKey() ?? nothing)) throw foreignCertificate()
      const lane = options.type === 'member' ? options.lane : 'control'
      const message = noise.write(thirdPayload(options))
      return {
        message,
        noise: noise.finish(),
        peer: { type: 'member', ...peer, incarnation: responder.incarnation, lane },
      }
    },
  }
}

export function createResponder(options: HandshakeResponderOptions): HandshakeResponder {
  const { identity } = options
  const noise = createNoise({ side: 'responder', staticKeys: identity.keys, prologue })
  return {
    second: (first) => {
      noise.read(first)
      return noise.write(encode(introductionOf(identity)))
    },
    finish: async (third) => {
      const payload = noise.read(third)
      const result = noise.finish()
      try {
        return { noise: result, peer: await checkInitiator(payload, noise, options) }
      } catch (error) {
        if (!(error instanceof CodedError)) throw error
        return { noise: result, refusal: error }
      }
    },
  }
}

/** The credentials that a member sends in the handshake. */
interface Introduction {
  readonly certificate: Uint8Array
  readonly clusterKey: Uint8Array
  readonly successions: readonly Succession[]
  readonly incarnation: string
}

function introductionOf(identity: Identity): Introduction {
  const { certificate, clusterKey, successions, incarnation } = identity
  return { certificate, clusterKey, successions: successions.slice(-successionsMax), incarnation }
}

function thirdPayload(options: InitiatorOptions): Uint8Array {
  return options.type === 'member'
    ? encode({ type: 'member', lane: options.lane, ...introductionOf(options.identity) })
    : encode({ type: 'guest', secret: options.token.secret })
}

const introductionShape: Shape<Introduction> = {
  certificate: bytes({ max: certificateBytesMax }),
  clusterKey: bytes(keyBytes),
  successions: list(readSuccession, successionsMax),
  incarnation: text(64),
}

type InitiatorIntroduction =
  | ({ readonly type: 'member'; readonly lane: ConnectionClass } & Introduction)
  | { readonly type: 'guest'; readonly secret: string }

const readResponder = struct<Introduction>('introduction', introductionShape)
const readInitiator = union<InitiatorIntroduction>('introduction', {
  member: { lane: oneOf(...connectionClasses), ...introductionShape },
  guest: { secret: text(64) },
})

function readIntroduction(payload: Uint8Array): Introduction {
  return readResponder(decode(payload, limits))
}

interface CheckedPeer {
  readonly certificate: Certificate
  readonly role: PeerRole
  readonly clusterKey: Uint8Array
  readonly successions: readonly Succession[]
}

/** Verifies the responder's certificate on behalf of an initiator that is a member. */
function checkResponder(
  responder: Introduction,
  options: InitiatorOptions & { readonly type: 'member' },
): CheckedPeer {
  const peer = checkMember(responder, { ...options, refusal: 'permission-denied' })
  const { nodeId, role } = peer.certificate
  if (options.nodeId !== undefined && nodeId !== options.nodeId) {
    throw new CodedError(
      'unavailable',
      `the address belongs to node ${nodeId}, not ${options.nodeId}`,
    )
  }
  if (options.nodeId === undefined && options.isAnyMember !== true && peer.role !== 'manager') {
    throw new CodedError(
      'unavailable',
      `the address belongs to node ${nodeId}, which is a ${role}, not a manager`,
    )
  }
  return peer
}

/**
 * Verifies the responder's certificate on a joining node. The check uses the digest of the cluster
 * key, which is part of the join token.
 */
function checkByToken(
  responder: Introduction,
  options: InitiatorOptions & { readonly type: 'guest' },
): CheckedPeer {
  const { clusterKey, successions } = responder
  checkFingerprint(options.token, clusterKey)
  const certificate = decodeCertificate(responder.certificate, [clusterKey])
  if (certificate.role !== 'manager') {
    throw new CodedError(
      'not-a-manager',
      `the address belongs to node ${certificate.nodeId}, which is a worker; join at the address of a manager`,
    )
  }
  return { certificate, role: 'manager', clusterKey, successions }
}

async function checkInitiator(
  payload: Uint8Array,
  noise: Noise,
  options: HandshakeResponderOptions,
): Promise<PeerProof> {
  const introduction = readInitiator(decode(payload, limits))
  const key = noise.peersKey() ?? nothing
  if (introduction.type === 'guest') {
    const { secret } = introduction
    return { type: 'guest', key, role: await options.admitGuest(secret), secret }
  }
  const { incarnation, lane } = introduction
  const peer = checkMember(introduction, { ...options, refusal: 'not-a-member' })
  if (!isEqual(peer.certificate.key, key)) throw foreignCertificate()
  return { type: 'member', ...peer, incarnation, lane }
}

/**
 * Checks a peer's certificate. The signature is checked first, then the cluster ID, and then the
 * member table, so that the error names the real cause. The code `not-a-member` is used only to
 * reject the node that opened the connection. That node then checks whether it was removed from the
 * cluster.
 */
function checkMember(
  introduction: Introduction,
  options: {
    readonly identity: Identity
    readonly trust: TrustPolicy
    readonly refusal: 'not-a-member' | 'permission-denied'
  },
): CheckedPeer {
  const { identity, trust } = options
  const known = trust.clusterKeys()
  const newest = followSuccessions(known[0] ?? identity.clusterKey, introduction.successions)
  const certificate = decodeCertificate(introduction.certificate, [newest, ...known])
  if (certificate.clusterId !== identity.clusterId) {
    throw new CodedError(
      'permission-denied',
      `node ${certificate.nodeId} belongs to cluster ${certificate.clusterId}, ` +
        `not to ${identity.clusterId}`,
    )
  }
  const role = trust.roleOf(certificate)
  // A node that is not yet in the member table is rejected if its certificate was signed with an
  // old cluster key. Otherwise, anyone who has stolen that key could claim any node ID.
  const current = [newest, known[0] ?? newest]
  const isNewByOldKey =
    role === 'newcomer' && known.length > 1 && !isSignedBy(introduction.certificate, current)
  if (role === undefined || isNewByOldKey) {
    throw new CodedError(
      options.refusal,
      `node ${certificate.nodeId} is not a member of this cluster with that key; ` +
        'if it was removed, make it leave and join again',
    )
  }
  return { certificate, role, clusterKey: newest, successions: introduction.successions }
}

function foreignCertificate(): CodedError {
  return new CodedError('permission-denied', "the certificate is not for the peer's key")
}

/**
 * Encodes the responder's first record, which either accepts the initiator or gives the reason for
 * rejecting it.
 */
export function encodeVerdict(refusal: CodedError | undefined): Uint8Array {
  if (refusal === undefined) return encode({ isAccepted: true })
  const message = refusal.message.slice(0, verdictBytesMax / 4)
  return encode({ isAccepted: false, code: refusal.code, message: message.toWellFormed() })
}

const readIsAccepted = field('verdict', 'isAccepted', (value) => value === true)
const readRefusal = struct('verdict', {
  code: errorCode,
  message: withDefault(text(verdictBytesMax), ''),
})

/**
 * Returns normally if the responder accepted the connection, and throws the responder's error
 * otherwise.
 */
export function checkVerdict(record: Uint8Array): void {
  const verdict = decode(record, { ...limits, bytesMax: verdictBytesMax })
  if (readIsAccepted(verdict)) return
  const { code, message } = readRefusal(verdict)
  throw new CodedError(code, message)
}
