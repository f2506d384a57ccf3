// Certificate: all that the cluster has, and is doing, for HTTPS under one host name. It has up to three
// certificates in the sense of X.509, one from each source, and says which source counts.
//
//   source      nodes serve                        until that is there
//   authority   `issued`, by ACME (RFC 8555)       `signed`, as a stand-in
//   root        `signed`, by the cluster's root    `issued`, if the name had one
//   secret      `supplied`, by a person            `issued` if the name had one, else `signed`
//
// An order:   idle --due--> attempt --ordered--> attempt with `order` --issued--> idle
//                              '-------------failed-----------'--> idle with `trouble`, and `order` if it lives
//
// Times here are by the wall clock, as those in certificates are, not by the cluster's, which never goes back.

import type { CertificateId, NodeId, SecretId } from '../base/id.ts'
import type { Meta } from './meta.ts'

export interface Certificate extends Meta<CertificateId> {
  readonly kind: 'certificate'
  /** As HostRoute has it. Unique, and also its id. */
  readonly name: string
  /** Absent: no service needs it now. What an authority has issued is kept until it ends. */
  readonly source?: 'authority' | 'root' | 'secret'
  /** Whose agent does what is to be done for this name, and since when it has made no step. */
  readonly manager?: { readonly id: NodeId; readonly sinceMs: number }

  readonly issued?: IssuedCertificate
  /** The manager is to get a certificate now. `turn`, an index of the log, is a fencing token: its next command must bear it. */
  readonly attempt?: { readonly turn: number }
  readonly order?: Order
  /** Why the last attempt has failed; gone with the next certificate. */
  readonly trouble?: Trouble
  /** When `host retry` was last said, the oldest first. */
  readonly retriesAtMs?: readonly number[]

  readonly signed?: KeyedChain
  /** The manager is to make `signed` anew, with these dates. */
  readonly signing?: Validity

  /** From the last secret that was good for this name. */
  readonly supplied?: KeyedChain
  /** The secret that the label means now. `verdict` is absent until the manager has read it. */
  readonly secret?: { readonly id: SecretId; readonly verdict?: SecretVerdict }
}

/** notBefore and notAfter. */
export interface Validity {
  readonly startMs: number
  readonly endMs: number
}

export interface KeyedChain extends Validity {
  /** PEM, the name's own certificate first. */
  readonly chain: string
  /** PEM. */
  readonly key: string
}

export interface IssuedCertificate extends KeyedChain {
  /** Of the authority that it is from. */
  readonly directoryUrl: string
  readonly receivedAtMs: number
  readonly renewAtMs: number
  /** It came within an hour of the one before: whatever is advised, the next is not ordered before then. */
  readonly restUntilMs?: number
  /** Its id in RFC 9773, 4.1; absent if the authority gives no renewal information. */
  readonly renewalId?: string
  /** The authority's last word on when to renew. */
  readonly window?: Validity
  /** The authority has refused an order that named this one in `replaces`. */
  readonly isReplaced?: true
  /** Of an address, and not renewed in time: the root's is served. */
  readonly isEnded?: true
}

/** An order that the authority has taken. Nobody lets it validate one that is not committed. */
export interface Order {
  readonly url: string
  /** PEM, P-256, fresh: the key of the certificate to come. */
  readonly key: string
  readonly atMs: number
}

export type TroubleKind =
  | 'no-dns'
  | 'wrong-record'
  | 'old-aaaa'
  | 'port-closed'
  | 'rate-limit'
  | 'authority-away'
  | 'clock'
  /** Whatever else the authority says no with. */
  | 'refused'

export interface Trouble {
  readonly kind: TroubleKind
  readonly sentence: string
  /** The authority's own words, in one line; '' if it has said nothing. */
  readonly detail: string
  /** Attempts that have failed in a row in this way. */
  readonly tries: number
  /** When the first of them failed, and the last. */
  readonly sinceMs: number
  readonly atMs: number
  readonly nextTryAtMs: number
  /** Of troubles with DNS: what the name led to, sorted. */
  readonly addresses?: readonly string[]
  /** The managers that have failed for a reason of their own, and why; the last one last. */
  readonly managers?: readonly { readonly id: NodeId; readonly reason: string }[]
}

export type SecretVerdict =
  | { readonly type: 'good' }
  /** `reason` goes on from "secret NAME ". */
  | { readonly type: 'bad'; readonly reason: string }

/** What an agent has seen when an attempt failed. What it means, core decides (core/control/certificate-trouble.ts). */
export type OrderFault =
  /** No answer, a 5xx, or one that is not ACME. `reason`: a few words, as "timeout" or "connection refused". */
  | { readonly type: 'unreachable'; readonly reason: string }
  /** This manager's clock is so far ahead of the authority's `Date`; behind it if negative. */
  | { readonly type: 'clock'; readonly aheadMs: number }
  /** A problem document (RFC 8555, 6.7): the answer to a request, or the `error` of a challenge or an order. */
  | {
      readonly type: 'problem'
      /** Its type without "urn:ietf:params:acme:error:": "rateLimited", "connection", "alreadyReplaced". */
      readonly problem: string
      readonly detail: string
      /** From Retry-After. */
      readonly retryAfterMs?: number
      /** Given if a challenge has failed: A and AAAA of the name, [] if it has none. Absent if DNS did not answer. */
      readonly addresses?: readonly string[]
    }
  /** The order that was to be taken up has expired, is unknown to the authority, or is invalid without an `error`. */
  | { readonly type: 'order-lost' }

/** What an agent has found in a secret. */
export type SecretFinding =
  /** A chain, and the key of its first certificate. `names`: that one's DNS names and addresses (as formatIp has them). */
  | ({ readonly type: 'found'; readonly names: readonly string[] } & KeyedChain)
  /** `reason` goes on from "secret NAME ": "holds no private key". Never a part of the secret. */
  | { readonly type: 'unusable'; readonly reason: string }
