// Defines the single Cluster object, which holds the settings, join secrets and keys that all nodes
// share.

import { equal } from '../base/equal.ts'
import type { ClusterId, NodeId } from '../base/id.ts'
import type { StoredAlertState } from './alert.ts'
import type { WebUi } from './domains/web-ui.ts'
import type { FloatingAddress } from './floating-address.ts'
import type { Annotations, Meta } from './meta.ts'
import type { FormerNode } from './node-replacement.ts'
import type { HeldData } from './swarm-hold.ts'
import type { Timeline } from './timeline.ts'
import type { StateBackup } from './volume/state-backup.ts'

/** The cluster label that sets the name shown in titles and messages. */
export const nameLabel = 'skep.name'

/** The cluster label with the constraint of `--trusted-nodes`, or `all`. */
export const trustedNodesLabel = 'skep.trusted-nodes'

/** Returns the constraint for trusted nodes, or undefined if all nodes are trusted. */
export function trustedNodesOf(spec: Pick<ClusterSpec, 'labels'> | undefined): string | undefined {
  const text = spec?.labels[trustedNodesLabel]
  return text === 'all' ? undefined : text || undefined
}

export interface ClusterSpec extends Annotations {
  readonly orchestration: { readonly taskHistoryLimit: number }
  readonly raft: {
    readonly snapshotInterval: number
    readonly keepOldSnapshots: number
    readonly logEntriesForSlowFollowers: number
    readonly electionTick: number
    readonly heartbeatTick: number
  }
  readonly dispatcher: { readonly heartbeatPeriodNs: number }
  readonly ca: {
    readonly nodeCertExpiryNs: number
    /** A counter that each `swarm ca --rotate` increments. */
    readonly forceRotate?: number
  }
  readonly taskDefaults: {
    readonly logDriver?: {
      readonly name: string
      readonly options: Readonly<Record<string, string>>
    }
  }
  readonly encryption: { readonly autoLockManagers: boolean }
}

/** The secrets of the two join tokens. Each consists of 25 base36 characters. */
export interface JoinSecrets {
  readonly worker: string
  readonly manager: string
}

/** The Ed25519 key pair that signs the member table. It is kept only in the encrypted store. */
export interface ClusterKey {
  /** The 32-byte public key. */
  readonly publicKey: Uint8Array
  /** The 32-byte private seed (RFC 8032). */
  readonly privateKey: Uint8Array
}

/** A previous cluster key, and the signature that this key made for the next cluster key. */
export interface FormerKey {
  readonly publicKey: Uint8Array
  /** The 64-byte Ed25519 signature over the next public key. */
  readonly signature: Uint8Array
}

/**
 * Identifies a branch of the cluster's history. Recovery starts a new epoch; see
 * core/raft/README.md.
 */
export interface ClusterEpoch {
  readonly counter: number
  /**
   * True if a node is allowed to switch to this epoch from any other epoch, not only from this
   * epoch's parent.
   */
  readonly isForced: boolean
}

/** The record of a restore, which core/dispatch/lost-history.ts uses. */
export interface ClusterRestore {
  /** The counter of the epoch that the restore started. */
  readonly epoch: number
  /** The epoch counter and the log index at which the backup was made. */
  readonly backup: { readonly epoch: number; readonly index: number }
  /** The nodes that the backup contains. */
  readonly nodeIds: readonly NodeId[]
}

/** The ACME server from which the cluster obtains certificates. */
export interface AcmeSettings {
  /**
   * The ACME directory URL (RFC 8555, 7.1.1). If absent, ACME is off and all host names get
   * certificates from the internal CA.
   */
  readonly directoryUrl?: string
  /** The external account binding (RFC 8555, 7.3.4). `key` is a secret in base64url. */
  readonly binding?: { readonly keyId: string; readonly key: string }
  /** The contact address of the account (RFC 8555, 7.3). */
  readonly email?: string
  /** Set if private host names also get their certificates from the ACME server. */
  readonly isForPrivateNames?: true
  /** Root certificates in PEM format that are also trusted for the ACME server's HTTPS. */
  readonly trustedRoots?: string
  /** The name of the secret with the default DNS provider. If absent, http-01 is the default. */
  readonly dnsSecret?: string
}

/** A change of the ACME settings. An absent field is kept, and an empty text removes a setting. */
export interface AcmeChange {
  readonly server?: Pick<AcmeSettings, 'directoryUrl' | 'binding'>
  readonly email?: string
  readonly isForPrivateNames?: boolean
  readonly dnsSecret?: string
  readonly trustedRoots?: string
}

export const defaultAcme: AcmeSettings = {
  directoryUrl: 'https://acme-v02.api.letsencrypt.org/directory',
}

/** The domains of ACME servers that are known to issue certificates only for public names. */
const publicAuthorities = ['letsencrypt.org', 'pki.goog', 'zerossl.com', 'ssl.com']

/** Returns the domain of a well-known public CA if the directory URL belongs to one. */
function publicAuthorityOf(directoryUrl: string | undefined): string | undefined {
  const host = /^https:\/\/([^/:?]*?)\.?(?:[/:?]|$)/.exec(directoryUrl ?? '')?.[1] ?? ''
  return publicAuthorities.find((domain) => `.${host.toLowerCase()}`.endsWith(`.${domain}`))
}

/** Reports whether the cluster has an ACME server that may be asked for private host names. */
export function acceptsPrivateNames({ directoryUrl }: AcmeSettings): boolean {
  return directoryUrl !== undefined && publicAuthorityOf(directoryUrl) === undefined
}

/**
 * Reports whether the server is known to reject an account without a contact address, and none is
 * set. Google invalidates the one-time key of the external account even when it rejects the request.
 */
export function lacksContact(settings: {
  readonly directoryUrl?: string
  readonly email?: string
}): boolean {
  return settings.email === undefined && publicAuthorityOf(settings.directoryUrl) === 'pki.goog'
}

/** Returns the cluster's effective ACME settings. */
export function acmeOf(cluster: Pick<Cluster, 'acme'> | undefined): AcmeSettings {
  return cluster?.acme ?? defaultAcme
}

/**
 * The cluster's account on the current ACME server. The account key is committed to the Raft log
 * before the account is registered with the server.
 */
export interface AcmeAccount {
  /** The P-256 account key in PEM format. */
  readonly key: string
  /** The base64url thumbprint of the key (RFC 7638). */
  readonly thumbprint: string
  /** The account's URL. Absent until the account is registered. */
  readonly url?: string
  /** The contact address that the server has for the account. */
  readonly email?: string
  /** The reason why the server does not have the contact address of the settings yet. */
  readonly contactFault?: string
}

/**
 * The cluster's internal certificate authority for host names. Only the user replaces it
 * (core/command/domains/host-root.ts), because clients are configured to trust it.
 */
export interface HostRoot {
  /** The CA certificate in PEM format. */
  readonly certificate: string
  /** The CA's private key in PEM format. */
  readonly key: string
  /** A number that grows with each rotation. It is absent from the first root. */
  readonly generation?: number
}

/** Returns the generation that a new root of the internal CA must have. */
export function nextRootGeneration({ hostRoot, nextHostRoot }: Cluster): number {
  return ((nextHostRoot ?? hostRoot)?.generation ?? 1) + 1
}

/** Reports whether this root has signed the certificate. */
export function isOfRoot(
  signed: { readonly generation?: number },
  root: HostRoot | undefined,
): boolean {
  return signed.generation === root?.generation
}

/** The kind of reverse proxy whose labels define HTTP routes in addition to Skep's own labels. */
export type HostLabels = 'traefik' | 'caddy'

export interface Cluster extends Meta<ClusterId> {
  readonly kind: 'cluster'
  readonly spec: ClusterSpec
  /** The cluster's name without the label skep.name. Absent while it is that of the oldest manager. */
  readonly defaultName?: string
  readonly joinSecrets: JoinSecrets
  readonly key: ClusterKey
  /** The previous cluster keys, oldest first. Absent if the key has never been rotated. */
  readonly formerKeys?: readonly FormerKey[]
  /**
   * The previous key pairs, oldest first, for nodes that have missed more rotations than
   * `formerKeys` holds (agent/keys/key-shortcuts.ts).
   */
  readonly retiredKeys?: readonly ClusterKey[]
  /** The last restore. Absent if the cluster has never been restored from a backup. */
  readonly restored?: ClusterRestore
  /**
   * The 32-byte key with which managers encrypt their private keys on disk. Absent while autolock
   * is off.
   */
  readonly unlockKey?: Uint8Array
  /**
   * The 32 secret bytes from which each stack's age identity is derived. Absent until the first
   * `stack recipient`.
   */
  readonly ageSeed?: Uint8Array
  /** The address ranges, in CIDR notation, from which network subnets are allocated. */
  readonly defaultAddressPool: readonly string[]
  /** The prefix length of a subnet allocated from the pool. */
  readonly subnetSize: number
  readonly dataPathPort: number
  /** The current epoch. Absent until the cluster is recovered for the first time. */
  readonly epoch?: ClusterEpoch
  /**
   * The version of the state format that an agent must support to be a manager
   * (core/store/level.ts). The default is 1.
   */
  readonly stateLevel?: number
  /** The highest state level that the agent which created the cluster supports. Releases have not recorded it. */
  readonly firstAgentLevel?: number
  /** The data of imported services that Docker Swarm has not released yet. */
  readonly heldData?: readonly HeldData[]
  /** The latest removed nodes that had volumes of global services, for `agent node replace`. */
  readonly removedNodes?: readonly FormerNode[]
  /** The time of the last backup. Absent if no backup has been recorded. */
  readonly lastBackupMs?: number
  /** The schedule of the backups of the cluster state, and their last result. */
  readonly stateBackup?: StateBackup
  /**
   * Converts the times in objects to times of day. Absent until a clock has been stepped. A leader
   * from an older release leaves this field unchanged.
   */
  readonly timeline?: Timeline
  // The settings for host names are stored outside the spec and have their own commands. Clients
  // always replace the whole spec. If these settings were in the spec, a client that does not know
  // them would erase them.
  /** The ACME settings. The default is `defaultAcme`. */
  readonly acme?: AcmeSettings
  readonly acmeAccount?: AcmeAccount
  readonly hostRoot?: HostRoot
  /** The root that replaces `hostRoot` when the user finishes a rotation. It signs nothing yet. */
  readonly nextHostRoot?: HostRoot
  /**
   * The reverse proxy (Traefik or Caddy) whose service labels also define HTTP routes. If absent,
   * only Skep's own labels are read.
   */
  readonly hostLabels?: HostLabels
  /** The permanent address of the web UI. A leader from an older release does not serve it. */
  readonly webUi?: WebUi
  /** Absent if the cluster has no floating addresses. */
  readonly floatingAddresses?: readonly FloatingAddress[]
  /**
   * The state of alert notifications. Absent if there are no targets. A leader from an older
   * release sends no alerts and leaves this field unchanged.
   */
  readonly told?: StoredAlertState
}

/**
 * Reports whether only the alert state (`told`) has changed. In that case, controllers and nodes do
 * not need to be notified.
 */
export function isOnlyAlertChange(before: Cluster | undefined, after: Cluster): boolean {
  if (before === undefined || equal(before.told?.versions, after.told?.versions)) return false
  const blank = { told: undefined, version: 0, updatedAtMs: 0 }
  return equal({ ...before, ...blank }, { ...after, ...blank })
}
