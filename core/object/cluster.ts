// Cluster: the one object that holds what all nodes share: settings, join secrets, root keys.

import { equal } from '../base/equal.ts'
import type { ClusterId } from '../base/id.ts'
import type { StoredTold } from './alert.ts'
import type { Annotations, Meta } from './meta.ts'

/** Label of the cluster: what it is called in titles and messages. */
export const nameLabel = 'skep.name'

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
    /** Grows with each `swarm ca --rotate`. */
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

/** Secrets of the two join tokens: 25 characters of base36 each. */
export interface JoinSecrets {
  readonly worker: string
  readonly manager: string
}

/** The Ed25519 key pair that signs the table of members. Lives only in the sealed store. */
export interface ClusterKey {
  /** 32 bytes. */
  readonly publicKey: Uint8Array
  /** 32-byte seed (RFC 8032). */
  readonly privateKey: Uint8Array
}

/** A key that was in use before, and its word for the one that followed it. */
export interface FormerKey {
  readonly publicKey: Uint8Array
  /** Ed25519, 64 bytes, over the public key that came next. */
  readonly signature: Uint8Array
}

/** The line of descent that the cluster's state is in; see core/raft's epochs. */
export interface ClusterEpoch {
  readonly counter: number
  /** Nodes may follow it also from an epoch that is not its parent. */
  readonly isForced: boolean
}

/** Whom the cluster asks for the certificates of public names. */
export interface AcmeSettings {
  /** Of the authority (RFC 8555, 7.1.1). Absent: off, all names get certificates of the cluster's own root. */
  readonly directoryUrl?: string
  /** External account binding (RFC 8555, 7.3.4). `key` is base64url, and secret. */
  readonly binding?: { readonly keyId: string; readonly key: string }
}

export const defaultAcme: AcmeSettings = {
  directoryUrl: 'https://acme-v02.api.letsencrypt.org/directory',
}

/** The settings in force. */
export function acmeOf(cluster: Pick<Cluster, 'acme'> | undefined): AcmeSettings {
  return cluster?.acme ?? defaultAcme
}

/** The cluster's account with the authority in force. Its key is committed before the authority hears of it. */
export interface AcmeAccount {
  /** PEM, P-256. */
  readonly key: string
  /** Of that key (RFC 7638), base64url. */
  readonly thumbprint: string
  /** Absent until it is registered. */
  readonly url?: string
}

/** The cluster's own certificate authority for host names. Made once: devices are told to trust it. */
export interface HostRoot {
  /** PEM. */
  readonly certificate: string
  /** PEM. */
  readonly key: string
}

/** The proxy whose labels name hosts too. */
export type HostLabels = 'traefik' | 'caddy'

export interface Cluster extends Meta<ClusterId> {
  readonly kind: 'cluster'
  readonly spec: ClusterSpec
  readonly joinSecrets: JoinSecrets
  readonly key: ClusterKey
  /** The keys before it, the oldest first; absent while there was no other. */
  readonly formerKeys?: readonly FormerKey[]
  /** 32 bytes under which managers seal their keys; absent while they do not lock. */
  readonly unlockKey?: Uint8Array
  /** CIDRs that networks are cut from. */
  readonly defaultAddressPool: readonly string[]
  /** Prefix length of a network cut from the pool. */
  readonly subnetSize: number
  readonly dataPathPort: number
  /** Absent in the first epoch. */
  readonly epoch?: ClusterEpoch
  /** What an agent must know to be a manager (core/store/level.ts); absent: 1. */
  readonly stateLevel?: number
  /** When a manager has last made a backup. Absent: none has, or none whose leader noted it. */
  readonly lastBackupMs?: number
  // What concerns host names stands beside the spec, and has commands of its own: a client that does not
  // know it sends a whole spec without it.
  /** Absent: `defaultAcme`. */
  readonly acme?: AcmeSettings
  readonly acmeAccount?: AcmeAccount
  readonly hostRoot?: HostRoot
  /** Absent: only ours are read. */
  readonly hostLabels?: HostLabels
  /** Absent without targets of alerts. An older leader tells nobody, and keeps this as it is. */
  readonly told?: StoredTold
}

/** True if nothing but `told` differs: no controller and no node needs to hear of it. */
export function isOnlyTold(before: Cluster | undefined, after: Cluster): boolean {
  if (before === undefined || equal(before.told?.versions, after.told?.versions)) return false
  const blank = { told: undefined, version: 0, updatedAtMs: 0 }
  return equal({ ...before, ...blank }, { ...after, ...blank })
}
