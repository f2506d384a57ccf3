// Converts the cluster to and from the Docker Engine API's JSON (SwarmSpec, ClusterInfo and Swarm),
// and parses the requests that create and join a cluster.
//
// As in Docker, an incoming spec is merged into the current spec, and absent or zero fields keep
// their values.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import {
  always,
  anything,
  array,
  boolean,
  type Codec,
  durationNs,
  type FieldMap,
  given,
  int64,
  labels,
  object,
  omitZero,
  parseAs,
  string,
  strings,
  uint32,
  uint64,
  unlessZero,
  word,
} from '../base/schema.ts'
import { type Cluster, type ClusterSpec, trustedNodesLabel } from '../object/cluster.ts'
import { nodeDomainLabel } from '../object/domains/node-domain.ts'
import { pickLabels } from '../object/meta.ts'
import { driverJson, formatMeta } from './common-json.ts'
import { formatTls, type TlsInfo } from './node-json.ts'
import { builtinPool, validateCluster, validateSwarmInit } from './validate.ts'

type Part<K extends keyof ClusterSpec> = ClusterSpec[K]

/** The codec for writing a complete cluster spec. */
const specJson: Codec<ClusterSpec> = object<ClusterSpec>({
  name: omitZero('Name', string, ''),
  labels: always('Labels', labels, {}),
  orchestration: whole(
    'Orchestration',
    object<Part<'orchestration'>>({
      taskHistoryLimit: always('TaskHistoryRetentionLimit', int64, 0),
    }),
  ),
  raft: whole(
    'Raft',
    object<Part<'raft'>>({
      snapshotInterval: omitZero('SnapshotInterval', uint64, 0),
      keepOldSnapshots: always('KeepOldSnapshots', uint64, 0),
      logEntriesForSlowFollowers: omitZero('LogEntriesForSlowFollowers', uint64, 0),
      electionTick: always('ElectionTick', uint32, 0),
      heartbeatTick: always('HeartbeatTick', uint32, 0),
    }),
  ),
  dispatcher: whole(
    'Dispatcher',
    object<Part<'dispatcher'>>({ heartbeatPeriodNs: omitZero('HeartbeatPeriod', durationNs, 0) }),
  ),
  ca: whole(
    'CAConfig',
    object<Part<'ca'>>({
      nodeCertExpiryNs: omitZero('NodeCertExpiry', durationNs, 0),
      forceRotate: unlessZero('ForceRotate', uint64),
    }),
  ),
  taskDefaults: whole(
    'TaskDefaults',
    object<Part<'taskDefaults'>>({ logDriver: given('LogDriver', driverJson) }),
  ),
  encryption: whole(
    'EncryptionConfig',
    object<Part<'encryption'>>({ autoLockManagers: always('AutoLockManagers', boolean, false) }),
  ),
})

/**
 * Returns the codec for a JSON field that holds a nested object. A missing field is parsed as an
 * empty object, so the parsed object is always present.
 */
function whole<V>(name: string, codec: Codec<V>) {
  return {
    name,
    parse: (value: unknown, path: Parameters<Codec<V>['parse']>[1]) =>
      codec.parse(value ?? {}, path),
    format: (value: V | undefined) => (value === undefined ? undefined : codec.format(value)),
  }
}

/** A cluster spec as a client sends it, in which every field is optional. */
interface Sent {
  readonly name?: string
  readonly labels?: Readonly<Record<string, string>>
  readonly orchestration: Partial<Part<'orchestration'>>
  readonly raft: Partial<Part<'raft'>>
  readonly dispatcher: Partial<Part<'dispatcher'>>
  readonly ca: Partial<Part<'ca'>> & {
    readonly externalCas?: readonly unknown[]
    readonly signingCert?: string
    readonly signingKey?: string
  }
  readonly taskDefaults: Partial<Part<'taskDefaults'>>
  readonly encryption: Partial<Part<'encryption'>>
}

const sentJson = object<Sent>({
  name: unlessZero('Name', string),
  labels: unlessZero('Labels', labels),
  orchestration: whole(
    'Orchestration',
    object<Sent['orchestration']>({ taskHistoryLimit: given('TaskHistoryRetentionLimit', int64) }),
  ),
  raft: whole(
    'Raft',
    object<Sent['raft']>({
      snapshotInterval: unlessZero('SnapshotInterval', uint64),
      keepOldSnapshots: given('KeepOldSnapshots', uint64),
      logEntriesForSlowFollowers: unlessZero('LogEntriesForSlowFollowers', uint64),
      electionTick: unlessZero('ElectionTick', uint32),
      heartbeatTick: unlessZero('HeartbeatTick', uint32),
    }),
  ),
  dispatcher: whole(
    'Dispatcher',
    object<Sent['dispatcher']>({ heartbeatPeriodNs: unlessZero('HeartbeatPeriod', durationNs) }),
  ),
  ca: whole(
    'CAConfig',
    object<Sent['ca']>({
      nodeCertExpiryNs: unlessZero('NodeCertExpiry', durationNs),
      externalCas: unlessZero('ExternalCAs', array(anything, 'shortListItemsMax')),
      signingCert: unlessZero('SigningCACert', string),
      signingKey: unlessZero('SigningCAKey', string),
      forceRotate: unlessZero('ForceRotate', uint64),
    }),
  ),
  taskDefaults: whole(
    'TaskDefaults',
    object<Sent['taskDefaults']>({ logDriver: given('LogDriver', driverJson) }),
  ),
  encryption: whole(
    'EncryptionConfig',
    object<Sent['encryption']>({ autoLockManagers: given('AutoLockManagers', boolean) }),
  ),
})

/**
 * Merges the body of POST /swarm/update into the current spec. Labels and autolock are always
 * replaced. Other fields are replaced only if the new value is not zero. Throws `bad-request` for
 * invalid input. Throws `not-supported` for a custom CA, because nodes are identified by their keys
 * and no CA is involved.
 */
export function parseClusterSpec(body: unknown, inForce: ClusterSpec): ClusterSpec {
  return mergeSpec(parseAs(sentJson, body, { name: 'Spec' }), inForce)
}

function mergeSpec(sent: Sent, inForce: ClusterSpec): ClusterSpec {
  const { externalCas, signingCert, signingKey, forceRotate, ...ca } = sent.ca
  if (externalCas !== undefined || signingCert !== undefined || signingKey !== undefined) {
    throw new CodedError(
      'not-supported',
      '--external-ca, --ca-cert, --ca-key: nodes are identified by their keys, so there is no certificate authority to replace; remove the flag',
      { detail: { path: 'Spec.CAConfig' } },
    )
  }
  if (sent.name !== undefined && sent.name !== inForce.name) {
    throw new CodedError('bad-request', `swarm spec must be named "${inForce.name}"`, {
      detail: { path: 'Spec.Name' },
    })
  }
  return {
    name: inForce.name,
    // Some clients send no labels, and must not end the protection or the connections of a fleet.
    labels: { ...pickLabels(inForce.labels, [trustedNodesLabel, nodeDomainLabel]), ...sent.labels },
    orchestration: { ...inForce.orchestration, ...sent.orchestration },
    raft: { ...inForce.raft, ...sent.raft },
    dispatcher: { ...inForce.dispatcher, ...sent.dispatcher },
    ca: {
      nodeCertExpiryNs: inForce.ca.nodeCertExpiryNs,
      ...ca,
      ...defined({ forceRotate }),
    },
    taskDefaults: { ...inForce.taskDefaults, ...sent.taskDefaults },
    encryption: { autoLockManagers: sent.encryption.autoLockManagers ?? false },
  }
}

export function formatClusterSpec(spec: ClusterSpec): unknown {
  return specJson.format(spec)
}

/**
 * The cluster's public key as API clients see it, and whether nodes are still switching to that key
 * after a key rotation.
 */
export interface ClusterTrust {
  readonly tls: TlsInfo
  readonly isRotating: boolean
}

/** Formats the ClusterInfo object in the response to GET /info. */
export function formatClusterInfo(cluster: Cluster, trust?: ClusterTrust): unknown {
  return {
    ...formatMeta(cluster),
    Spec: formatClusterSpec(cluster.spec),
    TLSInfo: trust === undefined ? {} : formatTls(trust.tls),
    RootRotationInProgress: trust?.isRotating ?? false,
    DefaultAddrPool:
      cluster.defaultAddressPool.length === 0 ? builtinPool : cluster.defaultAddressPool,
    SubnetSize: cluster.subnetSize,
    DataPathPort: cluster.dataPathPort,
  }
}

/** Formats the response to GET /swarm. */
export function formatSwarm(
  cluster: Cluster,
  tokens: { readonly worker: string; readonly manager: string },
  trust?: ClusterTrust,
): unknown {
  return {
    ...(formatClusterInfo(cluster, trust) as Record<string, unknown>),
    JoinTokens: { Worker: tokens.worker, Manager: tokens.manager },
  }
}

type AddressPoolChange = Partial<Pick<Cluster, 'defaultAddressPool' | 'subnetSize'>>

const addressPoolJson = object<AddressPoolChange>({
  defaultAddressPool: given('DefaultAddrPool', strings),
  subnetSize: given('SubnetSize', uint32),
})

/** Parses the body of POST /skep/address-pool. Throws `bad-request`. */
export function parseAddressPool(body: unknown): AddressPoolChange {
  const change = parseAs(addressPoolJson, body)
  if (change.defaultAddressPool !== undefined || change.subnetSize !== undefined) return change
  const text = 'the body must set DefaultAddrPool (a list of subnets) or SubnetSize (a number)'
  throw new CodedError('bad-request', text)
}

/** The parameters of POST /swarm/init. */
export interface SwarmInit {
  readonly listenAddress?: string
  readonly advertiseAddress?: string
  readonly dataPathAddress?: string
  readonly dataPathPort?: number
  readonly defaultAddressPool: readonly string[]
  readonly subnetSize?: number
  readonly forceNewCluster: boolean
  readonly availability: 'active' | 'pause' | 'drain'
  readonly autoLockManagers: boolean
  readonly spec: ClusterSpec
}

const availabilityJson = word(['active', 'pause', 'drain'], {
  empty: 'active',
  isFolded: true,
  refuse: (text) => `invalid Availability: "${text}"`,
})

const initJson = object<Omit<SwarmInit, 'spec'> & { readonly spec: Sent }>({
  listenAddress: unlessZero('ListenAddr', string),
  advertiseAddress: unlessZero('AdvertiseAddr', string),
  dataPathAddress: unlessZero('DataPathAddr', string),
  dataPathPort: unlessZero('DataPathPort', uint32),
  defaultAddressPool: always('DefaultAddrPool', strings, []),
  subnetSize: unlessZero('SubnetSize', uint32),
  forceNewCluster: always('ForceNewCluster', boolean, false),
  availability: always('Availability', availabilityJson, 'active'),
  autoLockManagers: always('AutoLockManagers', boolean, false),
  spec: whole('Spec', sentJson),
})

/**
 * Parses the body of POST /swarm/init and merges its spec into the defaults. Throws `bad-request`
 * and validation errors. The request is validated this early so that an invalid request leaves
 * nothing to clean up.
 */
export function parseSwarmInit(body: unknown, defaults: ClusterSpec): SwarmInit {
  const request = parseAs(initJson, body)
  const spec = mergeSpec(request.spec, defaults)
  validateSwarmInit(request)
  validateCluster(spec)
  const autoLockManagers = request.autoLockManagers || spec.encryption.autoLockManagers
  return {
    ...request,
    autoLockManagers,
    spec: { ...spec, encryption: { autoLockManagers } },
  }
}

/** The parameters of POST /swarm/join. */
export interface SwarmJoin {
  readonly listenAddress?: string
  readonly advertiseAddress?: string
  readonly dataPathAddress?: string
  readonly remoteAddresses: readonly string[]
  readonly joinToken: string
  readonly availability: 'active' | 'pause' | 'drain'
  /** The URL of the proxy through which the node reaches the managers' domain. Docker has no such field. */
  readonly proxy?: string
}

const joinFields: FieldMap<SwarmJoin> = {
  listenAddress: unlessZero('ListenAddr', string),
  advertiseAddress: unlessZero('AdvertiseAddr', string),
  dataPathAddress: unlessZero('DataPathAddr', string),
  remoteAddresses: always('RemoteAddrs', strings, []),
  joinToken: always('JoinToken', string, ''),
  proxy: unlessZero('Proxy', string),
  availability: always('Availability', availabilityJson, 'active'),
}
const joinJson = object<SwarmJoin>(joinFields)

/** Parses the body of POST /swarm/join. Throws `bad-request`. */
export function parseSwarmJoin(body: unknown): SwarmJoin {
  return parseAs(joinJson, body)
}

/** The parameters of POST /skep/deferred-join. With `tokenFile`, the token is empty. */
export interface DeferredJoin extends SwarmJoin {
  readonly tokenFile?: string
}

const deferredJoinJson = object<DeferredJoin>({
  ...joinFields,
  tokenFile: unlessZero('TokenFile', string),
})

/** Parses the body of POST /skep/deferred-join. Throws `bad-request`. */
export function parseDeferredJoin(body: unknown): DeferredJoin {
  return parseAs(deferredJoinJson, body)
}

export function formatDeferredJoin(join: DeferredJoin): unknown {
  return deferredJoinJson.format(join)
}

/** The parameters of POST /skep/recover. */
export interface Recover {
  readonly isDryRun: boolean
  readonly isForced: boolean
  readonly advertiseAddress?: string
}

const recoverJson = object<Recover>({
  isDryRun: always('DryRun', boolean, false),
  isForced: always('Force', boolean, false),
  advertiseAddress: unlessZero('AdvertiseAddr', string),
})

/** Parses the body of POST /skep/recover. Throws `bad-request`. */
export function parseRecover(body: unknown): Recover {
  return parseAs(recoverJson, body)
}

/** The parameters of POST /skep/reconnect. */
export interface Reconnect {
  /** The addresses of managers, or join tokens. */
  readonly addresses: readonly string[]
  /** Replaces the node's proxy. The empty text removes it. */
  readonly proxy?: string
}

const reconnectJson = object<Reconnect>({
  addresses: always('Addresses', strings, []),
  proxy: given('Proxy', string),
})

/** Parses the body of POST /skep/reconnect. Throws `bad-request`. */
export function parseReconnect(body: unknown): Reconnect {
  return parseAs(reconnectJson, body)
}

const unlockJson = object<{ readonly unlockKey: string }>({
  unlockKey: always('UnlockKey', string, ''),
})

/** Returns the unlock key from the body of POST /swarm/unlock. Throws `bad-request`. */
export function parseSwarmUnlock(body: unknown): string {
  return parseAs(unlockJson, body).unlockKey
}
