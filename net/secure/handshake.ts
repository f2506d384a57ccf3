// Defines the payloads of the three Noise handshake messages, and the checks that each side makes
// before it continues. The responder authenticates first. Only then does the initiator send its
// certificate. An initiator that is joining the cluster sends the secret of its join token instead,
// and a remote client of the API sends the secret of its access key.
//
//   initiator                                    responder
//     | -- 1: hint of the known cluster key ---> |
//     | <- 2: cluster key, certificate --------- |
//     |    checks the cluster and membership     |
//     | -- 3: certificate or token secret -----> |
//     |                                          |  checks the membership or the secret
//     | <- first record: accepted, or an error - |
//
// This is a pure state machine. secure-stream.ts handles the sockets and timeouts.

import { defined } from '../../core/base/defined.ts'
import { CodedError, type ErrorCode } from '../../core/base/error.ts'
import type { ClusterId, CredentialId, NodeId } from '../../core/base/id.ts'
import { limits as coreLimits } from '../../core/base/limits.ts'
import { encodeText } from '../../core/base/text.ts'
import {
  bytes,
  field,
  flag,
  list,
  oneOf,
  optional,
  type Shape,
  shown,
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
  readUnverified,
  type Succession,
} from './certificate.ts'
import { isEqual, type KeyPair, keyBytes } from './crypto.ts'
import { checkFingerprint, type JoinToken } from './join-token.ts'
import { createNoise, type Noise, type NoiseResult } from './noise.ts'
import { readTenure, type Tenure } from './tenure.ts'

/**
 * The kinds of connection between two nodes. `control` and `bulk` connections multiplex messages,
 * requests and streams. A `ports` connection carries the traffic of published ports, and uses raw
 * system calls instead of Node's sockets.
 */
const connectionClasses = ['control', 'bulk', 'ports'] as const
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
  readonly tenure?: Tenure
  /** The host name and the last labels of a node that is cut off, for an administrator to read. */
  readonly remark?: string
}

/** The peer's identity, as established by the handshake. */
export type PeerProof =
  | {
      readonly type: 'member'
      readonly certificate: Certificate
      readonly role: PeerRole
      readonly incarnation: string
      /** Older agents do not send this field. */
      readonly tenure?: Tenure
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
  /** A client that has presented the access key with this ID. */
  | { readonly type: 'key'; readonly id: CredentialId }

/** Decides which peers a member trusts. */
export interface TrustPolicy {
  /**
   * Returns the node's role in the member table, or undefined if the node is not a member with this
   * certificate.
   */
  readonly roleOf: (certificate: Certificate) => PeerRole | undefined
  /** Reports whether the member has replaced the key in this certificate with a newer key. */
  readonly isSuperseded?: (certificate: Certificate) => boolean
  /** Reports whether the member has lost the key in this certificate only through a demotion. */
  readonly isDemoted?: (certificate: Certificate) => boolean
  /** Returns the cluster keys that may have signed a certificate, newest first. */
  readonly clusterKeys: () => readonly Uint8Array[]
  /** Handles peers that have missed many key rotations, or whose history differs after a restore. */
  readonly history?: TrustHistory
}

export interface TrustHistory {
  /** Reports whether the cluster has used this key. Managers know more keys than `clusterKeys`. */
  readonly isOwnKey: (key: Uint8Array) => boolean
  /**
   * Returns the current cluster key, signed with the key that a peer's hint names, if that key is
   * too old for the chain of successions.
   */
  readonly shortcutFrom: (hint: Uint8Array) => Succession | undefined
  /** Reports whether the certificate belongs to a later epoch than the member table. */
  readonly isFromLaterEpoch: (certificate: Certificate) => boolean
  /**
   * Reports whether a rejected peer may be a genuine member that the operator can re-admit.
   * `isCurrent` is set if the newest cluster key has signed the certificate.
   */
  readonly isReadmittable: (certificate: Certificate, isCurrent: boolean) => boolean
  /**
   * Called for an accepted peer whose certificate is signed with the newest cluster key, and
   * again after each change of the member table while the peer is a newcomer. `shortcutKey` is that
   * key, if only the peer's shortcut has led to it.
   */
  readonly accepted: (certificate: Certificate, shortcutKey: Uint8Array | undefined) => void
  /**
   * Called when trust is missing on either side. The peer holds the key in the certificate, but
   * the other fields are only claims unless `isVerified` is set.
   */
  readonly untrusted: (certificate: Certificate, isVerified: boolean, remark?: string) => void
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
  | GuestOptions

/** An initiator that is not a member. It has a join token, or an access key for the type `key`. */
interface GuestOptions {
  readonly type: 'guest' | 'key'
  readonly keys: KeyPair
  readonly token: JoinToken
}

export interface HandshakeResponderOptions {
  readonly identity: Identity
  readonly trust: TrustPolicy
  /**
   * Returns the role that a token's secret grants. Throws a CodedError if the secret is invalid.
   */
  readonly admitGuest: (secret: string) => CertificateRole | Promise<CertificateRole>
  /** Returns the ID of an access key. Throws a CodedError if the secret is invalid. */
  readonly admitKey?: (secret: string) => Promise<CredentialId>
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
const keyHintBytes = 8
const remarkCharactersMax = 300

/** Returns the bytes by which the initiator names its newest cluster key. They are not encrypted. */
export function keyHintOf(clusterKey: Uint8Array): Uint8Array {
  return clusterKey.subarray(0, keyHintBytes)
}

/**
 * The initiator's side of a handshake. Each call takes one complete message, and a CodedError
 * aborts the handshake.
 */
export interface HandshakeInitiator {
  readonly first: () => Uint8Array
  /**
   * Checks the second message. If trust is missing, the result has a refusal, and its message only
   * informs the responder, so that both nodes can tell the operator.
   */
  readonly third: (
    second: Uint8Array,
  ) => { readonly message: Uint8Array } & (Outcome | Pick<HandshakeRefusal, 'refusal'>)
  /** Throws the responder's error, unless its first record accepts the connection. */
  readonly checkVerdict: (record: Uint8Array) => void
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
  const trust = options.type === 'member' ? options.trust : undefined
  let certificate: Certificate | undefined
  return {
    first: () => noise.write(keyHintOf(trust?.clusterKeys()[0] ?? nothing)),
    third: (second) => {
      const responder = readIntroduction(noise.read(second))
      const key = noise.peersKey() ?? nothing
      let peer: CheckedPeer
      try {
        peer =
          options.type === 'member'
            ? checkResponder(responder, key, options)
            : checkByToken(responder, options)
      } catch (refusal) {
        if (!(refusal instanceof CodedError && isUntrusted(refusal))) throw refusal
        return { message: noise.write(thirdPayload(options, responder, true)), refusal }
      }
      if (!isEqual(peer.certificate.key, key)) throw foreignCertificate()
      certificate = peer.certificate
      const lane = options.type === 'member' ? options.lane : 'control'
      const message = noise.write(thirdPayload(options, responder))
      const { incarnation, tenure } = responder
      return {
        message,
        noise: noise.finish(),
        peer: { type: 'member', ...peer, incarnation, ...defined({ tenure }), lane },
      }
    },
    checkVerdict: (record) =>
      checkVerdict(record, options.type, () => {
        if (certificate !== undefined) trust?.history?.untrusted(certificate, true)
      }),
  }
}

export function createResponder(options: HandshakeResponderOptions): HandshakeResponder {
  const { identity } = options
  const noise = createNoise({ side: 'responder', staticKeys: identity.keys, prologue })
  return {
    second: (first) => noise.write(encode(introductionOf(options, noise.read(first)))),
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
  /** The cluster key that signed the certificate, if that is not `clusterKey`. */
  readonly signer?: Uint8Array
  /** The current cluster key, signed with the key that the peer knows. */
  readonly shortcut?: Succession
  readonly tenure?: Tenure
  readonly remark?: string
}

interface Member {
  readonly identity: Identity
  readonly trust: TrustPolicy
}

function introductionOf({ identity, trust }: Member, peersHint: Uint8Array): Introduction {
  const { certificate, clusterKey, incarnation, tenure } = identity
  const successions = identity.successions.slice(-successionsMax)
  const known = trust.clusterKeys()
  const found = known.length > 1 ? known.find((key) => isSignedBy(certificate, [key])) : undefined
  const signer = found === undefined || isEqual(found, clusterKey) ? undefined : found
  const shortcut = trust.history?.shortcutFrom(peersHint)
  return {
    certificate,
    clusterKey,
    successions,
    incarnation,
    ...defined({ signer, shortcut, tenure }),
  }
}

function thirdPayload(
  options: InitiatorOptions,
  responder: Introduction,
  isRefusal = false,
): Uint8Array {
  const hint = keyHintOf(responder.clusterKey)
  if (options.type !== 'member') return encode({ type: options.type, secret: options.token.secret })
  const remark = defined({ remark: options.identity.remark?.slice(0, remarkCharactersMax) })
  const own = { type: 'member', lane: options.lane, isRefusal, ...introductionOf(options, hint) }
  return encode({ ...own, ...remark })
}

const introductionShape: Shape<Introduction> = {
  certificate: bytes({ max: certificateBytesMax }),
  clusterKey: bytes(keyBytes),
  successions: list(readSuccession, successionsMax),
  incarnation: text(64),
  signer: optional(bytes(keyBytes)),
  shortcut: optional(readSuccession),
  tenure: optional(readTenure),
  remark: optional(shown(remarkCharactersMax)),
}

type InitiatorIntroduction =
  | ({
      readonly type: 'member'
      readonly lane: ConnectionClass
      readonly isRefusal: boolean
    } & Introduction)
  | { readonly type: 'guest'; readonly secret: string }
  | { readonly type: 'key'; readonly secret: string }

const readResponder = struct<Introduction>('introduction', introductionShape)
const readInitiator = union<InitiatorIntroduction>('introduction', {
  member: {
    lane: oneOf(...connectionClasses),
    isRefusal: withDefault(flag, false),
    ...introductionShape,
  },
  guest: { secret: text(64) },
  key: { secret: text(64) },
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
  key: Uint8Array,
  options: InitiatorOptions & { readonly type: 'member' },
): CheckedPeer {
  const peer = checkMember(responder, key, { ...options, refusal: 'permission-denied' })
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
function checkByToken(responder: Introduction, options: GuestOptions): CheckedPeer {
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
  if (introduction.type === 'key') {
    if (options.admitKey === undefined) throw new CodedError('unavailable', 'the node is joining')
    return { type: 'key', id: await options.admitKey(introduction.secret) }
  }
  const { incarnation, tenure, lane } = introduction
  const peer = checkMember(introduction, key, { ...options, refusal: 'not-a-member' })
  if (introduction.isRefusal) {
    options.trust.history?.untrusted(peer.certificate, true)
    const text = `node ${peer.certificate.nodeId} does not trust this node; ${readmitHint}`
    throw untrustedError('permission-denied', text)
  }
  return { type: 'member', ...peer, incarnation, ...defined({ tenure }), lane }
}

/**
 * Checks a peer's certificate. The signature is checked first, then the cluster ID, and then the
 * member table, so that the error names the real cause. The code `not-a-member` is used only to
 * reject the node that opened the connection. That node then checks whether it was removed from the
 * cluster.
 */
function checkMember(
  introduction: Introduction,
  peersKey: Uint8Array,
  options: Member & { readonly refusal: 'not-a-member' | 'permission-denied' },
): CheckedPeer {
  const { trust, refusal } = options
  const { history } = trust
  const { certificate, isCurrent, clusterKey, shortcutKey } = verify(
    introduction,
    peersKey,
    options,
  )
  const { nodeId } = certificate
  const role = trust.roleOf(certificate)
  // An old cluster key is good only for a key that the member table lists. Otherwise, anyone who
  // has stolen that key could claim any node ID. For the same reason it cannot start a new epoch,
  // which is what a backup from before the rotation would do.
  const isOldRestore = !isCurrent && history?.isFromLaterEpoch(certificate) === true
  if (role !== undefined && (isCurrent || (role !== 'newcomer' && !isOldRestore))) {
    if (isCurrent) history?.accepted(certificate, shortcutKey)
    return { certificate, role, clusterKey, successions: introduction.successions }
  }
  if (isOldRestore || history?.isReadmittable(certificate, isCurrent) === true) {
    history?.untrusted(certificate, true, introduction.remark)
    // A worker stops its tasks on `not-a-member`, whereas a manager retries with its worker key.
    throw untrustedError(
      certificate.role === 'manager' ? refusal : 'permission-denied',
      `the key of node ${nodeId} comes from another history of this cluster; ${readmitHint}`,
    )
  }
  // A former manager that has seen a later cluster key will not accept this node's member table.
  if (certificate.role === 'manager' && history?.isOwnKey(clusterKey) === false) {
    history.untrusted(certificate, false)
  }
  if (trust.isDemoted?.(certificate) === true) {
    const text = `node ${nodeId} was demoted, so it is no longer a member with that key`
    throw new CodedError(refusal, text, { detail: { isDemoted: true } })
  }
  throw new CodedError(
    refusal,
    `node ${nodeId} is not a member of this cluster with that key; ` +
      'if it was removed by mistake, run "agent join --readmit TOKEN" on it',
  )
}

const readmitHint =
  'run "agent node readmit ID" on a manager whose "agent status" suggests it, or else "agent join --readmit TOKEN" on the node that is cut off'

/** Verifies that this cluster has signed the peer's certificate, and that the peer has its key. */
function verify(introduction: Introduction, peersKey: Uint8Array, { identity, trust }: Member) {
  const { successions, shortcut, signer: named = introduction.clusterKey } = introduction
  const known = trust.clusterKeys()
  const own = known[0] ?? identity.clusterKey
  const byChain = followSuccessions(own, successions)
  const clusterKey = shortcut === undefined ? byChain : followSuccessions(byChain, [shortcut])
  const isCurrent = isSignedBy(introduction.certificate, [clusterKey, own])
  const older = trust.history?.isOwnKey(named) === true ? [named, ...known] : known
  const certificate = readUnverified(introduction.certificate)
  const isOwnCluster = certificate.clusterId === identity.clusterId
  const hasKey = isEqual(certificate.key, peersKey)
  if (!isCurrent && !isSignedBy(introduction.certificate, older)) {
    const text = 'the certificate is signed by another cluster'
    if (!isOwnCluster || !hasKey)
      throw new CodedError('permission-denied', text, { detail: { isOtherCluster: true } })
    trust.history?.untrusted(certificate, false)
    throw untrustedError('permission-denied', `${text} key; ${readmitHint}`)
  }
  if (!isOwnCluster) {
    throw new CodedError(
      'permission-denied',
      `node ${certificate.nodeId} belongs to cluster ${certificate.clusterId}, ` +
        `not to ${identity.clusterId}`,
    )
  }
  if (!hasKey) throw foreignCertificate()
  const isShortcut = clusterKey !== byChain && isSignedBy(introduction.certificate, [clusterKey])
  return { certificate, isCurrent, clusterKey, shortcutKey: isShortcut ? clusterKey : undefined }
}

/** Returns an error which says that the operator must re-admit one of the two nodes. */
export function untrustedError(code: ErrorCode, text: string): CodedError {
  return new CodedError(code, text, { detail: { isUntrusted: true } })
}

export function isUntrusted(error: CodedError): boolean {
  return error.detail['isUntrusted'] === true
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
  return encode({
    isAccepted: false,
    code: refusal.code,
    message: message.toWellFormed(),
    isUntrusted: isUntrusted(refusal),
  })
}

const readIsAccepted = field('verdict', 'isAccepted', (value) => value === true)
const readRefusal = struct('verdict', {
  code: errorCode,
  message: withDefault(text(verdictBytesMax), ''),
  isUntrusted: withDefault(flag, false),
})

/**
 * Returns normally if the responder accepted the connection, and throws the responder's error
 * otherwise.
 */
function checkVerdict(
  record: Uint8Array,
  type: InitiatorOptions['type'],
  onUntrusted: () => void,
): void {
  const verdict = decode(record, { ...limits, bytesMax: verdictBytesMax })
  if (readIsAccepted(verdict)) return
  const { code, message, ...refusal } = readRefusal(verdict)
  // An older agent takes the introduction of an access key for a malformed message.
  if (type === 'key' && code === 'bad-request') {
    throw new CodedError('not-supported', 'the manager is too old for access keys: upgrade it')
  }
  if (!refusal.isUntrusted) throw new CodedError(code, message)
  onUntrusted()
  throw untrustedError(code, message)
}
