// A Certificate object holds the HTTPS state of one host name. It contains up to three X.509
// certificates, one from each source, and records which source is in effect.
//
//   source      nodes serve                        fallback until then
//   authority   `issued`, by ACME (RFC 8555)       `signed`, as a temporary certificate
//   root        `signed`, by the internal CA       `issued`, if the name has one
//   secret      `supplied`, by the user            `issued` if the name has one, else `signed`
//
// An ACME order goes through these states:
//
//   idle --due--> attempt --ordered--> attempt with `order` --issued--> idle
//                    '-------------failed-----------'--> idle with `trouble`, and `order` if still usable
//
// Like the dates in certificates, all times in this object use the wall clock, not the monotonic
// cluster clock.

import type { CertificateId, NodeId, SecretId } from '../../base/id.ts'
import type { Meta } from '../meta.ts'

export interface Certificate extends Meta<CertificateId> {
  readonly kind: 'certificate'
  /** The host name, normalized as in HostRoute. It is unique and is also the object's ID. */
  readonly name: string
  /**
   * The source of the certificate that is in use. Absent if no service uses the host name. In that
   * case, a CA-issued certificate is kept until it expires.
   */
  readonly source?: 'authority' | 'root' | 'secret'
  /**
   * The manager that does the certificate work for this host name, and the time at which that
   * manager last made progress.
   */
  readonly manager?: { readonly id: NodeId; readonly sinceMs: number }

  readonly issued?: IssuedCertificate
  /**
   * Present while the manager should obtain a certificate. `turn` is a log index that serves as a
   * fencing token. The manager must include it in its next command, so that commands from earlier
   * attempts can be rejected.
   */
  readonly attempt?: { readonly turn: number }
  readonly order?: Order
  /**
   * Present if the host name is validated with the dns-01 challenge. It identifies the secret with
   * the DNS provider's credentials. `secretId` is absent if the secret does not exist.
   */
  readonly dns?: { readonly secretName: string; readonly secretId?: SecretId }
  /** The reason why the last attempt failed. It is cleared when a certificate is issued. */
  readonly trouble?: Trouble
  /** The recent times at which `host retry` was run, oldest first. */
  readonly retriesAtMs?: readonly number[]

  /** `generation` is that of the root that has signed the certificate. */
  readonly signed?: KeyedChain & { readonly generation?: number }
  /**
   * The validity dates for a new `signed` certificate. The field is present while the manager still
   * has to create that certificate.
   */
  readonly signing?: Validity

  /**
   * The certificate from a secret. It comes from the last secret that held a valid certificate for
   * this host name.
   */
  readonly supplied?: KeyedChain
  /**
   * The secret that the service's `skep.host.https` label currently names. `verdict` is absent
   * until the manager has inspected the secret.
   */
  readonly secret?: { readonly id: SecretId; readonly verdict?: SecretVerdict }
}

/** The validity period of a certificate (notBefore and notAfter in X.509). */
export interface Validity {
  readonly startMs: number
  readonly endMs: number
}

export interface KeyedChain extends Validity {
  /** The certificate chain in PEM format, with the leaf certificate first. */
  readonly chain: string
  /** The private key in PEM format. */
  readonly key: string
}

export interface IssuedCertificate extends KeyedChain {
  /** The directory URL of the ACME server that issued the certificate. */
  readonly directoryUrl: string
  readonly receivedAtMs: number
  readonly renewAtMs: number
  /**
   * The earliest time for the next ACME order. This limit is set only if the certificate was issued
   * within an hour of the previous certificate.
   */
  readonly restUntilMs?: number
  /** The certificate's ID (RFC 9773, 4.1). Absent if the CA offers no renewal information. */
  readonly renewalId?: string
  /** The renewal window that the CA last suggested. */
  readonly window?: Validity
  /** Set by `host rekey`. No renewal window can postpone the replacement of such a certificate. */
  readonly isRekeyed?: true
  /** Set if the CA rejected a renewal order whose `replaces` field referred to this certificate. */
  readonly isReplaced?: true
  /**
   * Set if this certificate is for an IP address and has expired without being renewed. A
   * certificate from the internal CA is served instead.
   */
  readonly isEnded?: true
}

/**
 * A certificate order that the ACME server has accepted. Validation of the host name starts only
 * after the order is committed to the Raft log.
 */
export interface Order {
  readonly url: string
  /** A new P-256 key in PEM format for the ordered certificate. */
  readonly key: string
  readonly atMs: number
  /** The time of the next poll. It is set if the server needs more than one step for the order. */
  readonly resumeAtMs?: number
}

export type TroubleKind =
  | 'no-dns'
  | 'wrong-record'
  | 'old-aaaa'
  | 'port-closed'
  /** The TXT record of a dns-01 challenge could not be created. */
  | 'dns-provider'
  /** The CA did not find the TXT record of a dns-01 challenge. */
  | 'dns-record'
  | 'rate-limit'
  | 'authority-away'
  | 'clock'
  /** Any other rejection by the CA. */
  | 'refused'

export interface Trouble {
  readonly kind: TroubleKind
  readonly sentence: string
  /** The CA's error message as one line, or '' if there was none. */
  readonly detail: string
  /** The number of consecutive attempts that failed with this kind of problem. */
  readonly tries: number
  /** The time of the first of the consecutive failures. `atMs` is the time of the last failure. */
  readonly sinceMs: number
  readonly atMs: number
  readonly nextTryAtMs: number
  /** For DNS problems, the sorted addresses to which the host name resolved. */
  readonly addresses?: readonly string[]
  /**
   * The managers that failed because of a local problem, with their reasons. The most recent
   * failure is last.
   */
  readonly managers?: readonly { readonly id: NodeId; readonly reason: string }[]
}

export type SecretVerdict =
  | { readonly type: 'good' }
  /** `reason` completes a sentence that starts with "secret NAME ". */
  | { readonly type: 'bad'; readonly reason: string }

/**
 * Describes what an agent observed when an attempt failed. core/control/domains/certificate-trouble.ts
 * interprets the observation.
 */
export type OrderFault =
  /**
   * There was no response, a 5xx status, or a non-ACME response. `reason` is short, such as
   * "timeout" or "connection refused". With `isProcessing`, the server did respond, but it had not
   * finished the order when the step timed out. That is not a type of its own, because an older
   * leader must understand the fault.
   */
  | { readonly type: 'unreachable'; readonly reason: string; readonly isProcessing?: true }
  /**
   * The manager's clock is ahead of the ACME server's `Date` header by `aheadMs`, or behind it if
   * the value is negative.
   */
  | { readonly type: 'clock'; readonly aheadMs: number }
  /**
   * A problem document (RFC 8555, 6.7) from a response, or from the `error` field of a challenge or
   * an order.
   */
  | {
      readonly type: 'problem'
      /**
       * The problem type without the prefix "urn:ietf:params:acme:error:", such as "rateLimited" or
       * "connection".
       */
      readonly problem: string
      readonly detail: string
      /** The value of the Retry-After header. */
      readonly retryAfterMs?: number
      /**
       * The host name's A and AAAA records, which are looked up after a failed challenge. The list
       * is empty if there are no records, and absent if DNS did not respond.
       */
      readonly addresses?: readonly string[]
    }
  /**
   * The stored ACME order cannot be used. It has expired, the ACME server does not know it, or its
   * status is "invalid" without an `error` field.
   */
  | { readonly type: 'order-lost' }
  /**
   * A dns-01 challenge failed. `sentence` states the problem and the remedy. `detail` is the CA's
   * error message, and is present only if the CA has tried to validate the challenge.
   */
  | { readonly type: 'dns'; readonly sentence: string; readonly detail?: string }

/** The result of inspecting a certificate secret. */
export type SecretFinding =
  /**
   * The secret contains a chain and the key of its leaf certificate. `names` lists the leaf's DNS
   * names and normalized IP addresses.
   */
  | ({ readonly type: 'found'; readonly names: readonly string[] } & KeyedChain)
  /**
   * `reason` completes a sentence that starts with "secret NAME ". It never contains any part of
   * the secret.
   */
  | { readonly type: 'unusable'; readonly reason: string }
