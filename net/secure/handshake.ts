// The handshake: the payloads of Noise's three messages, and what each side checks before it sends more. The responder
// authenticates first; only then does the initiator send its certificate or, as a newcomer, its token's secret.
//
//   initiator                                    responder
//     | -- 1: nothing -------------------------> |
//     | <- 2: cluster key, certificate --------- |
//     |    is it my cluster? is this a member?   |
//     | -- 3: certificate, or the token's secret>|
//     |                                          |  is it a member? is the secret right?
//     | <- first record: accepted, or why not -- |
//
// A pure machine; sockets and deadlines are left to secure-stream.ts.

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
 * Which connection of a pair of nodes. The first two carry a multiplexer; `ports` carries clients of
 * published ports, by system calls alone.
 */
export const connectionClasses = ['control', 'bulk', 'ports'] as const
export type ConnectionClass = (typeof connectionClasses)[number]

/**
 * What a node is to the reader's table of members: a manager, a worker, or a newcomer, whose
 * certificate is newer than the table (who may open overlay and relay only).
 */
export type PeerRole = 'manager' | 'worker' | 'newcomer'

/** A node's identity, and what proves it. */
export interface Identity {
  readonly clusterId: ClusterId
  readonly nodeId: NodeId
  /** X25519, long-lived. */
  readonly keys: KeyPair
  /** Encoded and signed. */
  readonly certificate: Uint8Array
  /** The newest public key of the cluster that this node knows. */
  readonly clusterKey: Uint8Array
  /** How the cluster came to that key from the ones before. */
  readonly successions: readonly Succession[]
  /** Another one at each start of the agent, so that a restart is told from a copy. */
  readonly incarnation: string
}

/** What a side has learned of the other. */
export type PeerProof =
  | {
      readonly type: 'member'
      readonly certificate: Certificate
      readonly role: PeerRole
      readonly incarnation: string
      readonly lane: ConnectionClass
      /** The newest cluster key, which the other's chain has led to. */
      readonly clusterKey: Uint8Array
      readonly successions: readonly Succession[]
    }
  | {
      readonly type: 'guest'
      /** The newcomer's key, for its certificate. */
      readonly key: Uint8Array
      /** Which of the two tokens it had. */
      readonly role: CertificateRole
      readonly secret: string
    }

/** Whom a member trusts. */
export interface TrustPolicy {
  /** What this member is to the table; undefined: it is not, or no longer, in it. */
  readonly roleOf: (certificate: Certificate) => PeerRole | undefined
  /** True if that member has changed its keys, and goes by another one than this by now. */
  readonly isSuperseded?: (certificate: Certificate) => boolean
  /** Keys of the cluster that certificates may be signed with; the newest first. */
  readonly clusterKeys: () => readonly Uint8Array[]
}

export type InitiatorOptions =
  | {
      readonly type: 'member'
      readonly identity: Identity
      readonly trust: TrustPolicy
      readonly lane: ConnectionClass
      /** Who should answer there; undefined: any manager. */
      readonly nodeId?: NodeId | undefined
    }
  | { readonly type: 'guest'; readonly keys: KeyPair; readonly token: JoinToken }

export interface HandshakeResponderOptions {
  readonly identity: Identity
  readonly trust: TrustPolicy
  /** The role that the secret of a token gives. Throws CodedError for a wrong one. */
  readonly admitGuest: (secret: string) => CertificateRole | Promise<CertificateRole>
}

/** Longest message of each turn, before anything is kept of it. */
export const handshakeBytesMax: readonly [number, number, number] = [96, 4096, 4096]
/** Longest verdict. */
export const verdictBytesMax = 2048
/** Changes of the cluster key that are sent: an administrator makes each. */
export const successionsMax = coreLimits.formerKeysMax

const limits = { bytesMax: 4096, depthMax: 4, itemsMax: 256 }
const prologue = encodeText('skep channel 1')
const nothing = new Uint8Array(0)

/** The initiator's side. Each call takes a whole message; after a CodedError the handshake is over. */
export interface HandshakeInitiator {
  readonly first: () => Uint8Array
  readonly third: (second: Uint8Array) => { readonly message: Uint8Array } & Outcome
}

/** The responder's side. */
export interface HandshakeResponder {
  readonly second: (first: Uint8Array) => Uint8Array
  /**
   * Keys come out even for one that is refused, so that it can be sent the reason; only
   * malformed bytes throw bad-request.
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

/** How a member introduces itself. */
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

/** The responder's certificate, as a member checks it. */
function checkResponder(
  responder: Introduction,
  options: InitiatorOptions & { readonly type: 'member' },
): CheckedPeer {
  const peer = checkMember(responder, { ...options, refusal: 'permission-denied' })
  const { nodeId, role } = peer.certificate
  if (options.nodeId !== undefined && nodeId !== options.nodeId) {
    throw new CodedError('unavailable', `node ${nodeId} answers there, not ${options.nodeId}`)
  }
  if (options.nodeId === undefined && peer.role !== 'manager') {
    throw new CodedError('unavailable', `node ${nodeId} answers there, a ${role}, not a manager`)
  }
  return peer
}

/** The same for a newcomer, whose token has the digest of the cluster's key. */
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
      `node ${certificate.nodeId} answers there, a worker; join at the address of a manager`,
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
 * Signature, cluster, table; in this order, so that the reason given is the right one. An initiator
 * that gets `not-a-member` finds out whether it still is one; a responder is only refused.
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
  // A cluster key that was replaced certifies no newcomers: whoever has it could take any name.
  const current = [newest, known[0] ?? newest]
  const isNewByOldKey =
    role === 'newcomer' && known.length > 1 && !isSignedBy(introduction.certificate, current)
  if (role === undefined || isNewByOldKey) {
    throw new CodedError(
      options.refusal,
      `node ${certificate.nodeId} is not a member of this cluster with that key; ` +
        'if it was removed, let it leave and join again',
    )
  }
  return { certificate, role, clusterKey: newest, successions: introduction.successions }
}

function foreignCertificate(): CodedError {
  return new CodedError('permission-denied', "the certificate is not for the peer's key")
}

/** The responder's first record. */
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

/** Returns if accepted. Throws the refusal, as the other side has worded it. */
export function checkVerdict(record: Uint8Array): void {
  const verdict = decode(record, { ...limits, bytesMax: verdictBytesMax })
  if (readIsAccepted(verdict)) return
  const { code, message } = readRefusal(verdict)
  throw new CodedError(code, message)
}
