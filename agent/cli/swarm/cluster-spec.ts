// Applies command-line flags to the cluster's spec, and sends the updated spec to the daemon.

import { defined } from '../../../core/base/defined.ts'
import { decodeTextFile } from '../../../core/base/text-file.ts'
import { nsPerMs, parseDuration } from '../../../core/base/time.ts'
import { nameLabel, trustedNodesLabel } from '../../../core/object/cluster.ts'
import { nodeDomainFault, nodeDomainLabel } from '../../../core/object/domains/node-domain.ts'
import { offlineSecretsLabel } from '../../../core/object/secret.ts'
import {
  heartbeatMsOf,
  type TrafficProfile,
  trafficProfileLabel,
  trafficProfiles,
} from '../../../core/object/traffic-profile.ts'
import type { ApiClient } from '../api.ts'
import type { ClusterJson, ClusterSpecJson, ExternalCaJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { exitError } from '../command.ts'
import { type FlagValues, given } from '../flags/flags.ts'
import { invalid } from '../flags/invalid.ts'
import { readInt, readUint } from '../flags/number.ts'
import { parseExternalCa } from '../flags/swarm.ts'
import type { WarningsJson } from '../messages.ts'
import { readSmallFile } from '../small-file.ts'

/** Fetches the cluster with its spec, version and join tokens. */
export function getCluster(api: ApiClient): Promise<ClusterJson> {
  return api.get<ClusterJson>('/swarm')
}

/** Sends a new cluster spec, and optionally rotates a join token or the unlock key. */
export async function updateCluster(
  api: ApiClient,
  cluster: ClusterJson,
  change: {
    readonly spec: ClusterSpecJson
    readonly rotate?: 'WorkerToken' | 'ManagerToken' | 'ManagerUnlockKey'
    /**
     * If true, the current cluster key is compromised. Nodes must then not trust a new key that is
     * signed with the current key.
     */
    readonly isCompromised?: boolean
    readonly isForced?: boolean
  },
): Promise<WarningsJson | undefined> {
  const kinds = ['ManagerToken', 'ManagerUnlockKey', 'WorkerToken'] as const
  const rotations = kinds.map((kind) => [`rotate${kind}`, String(change.rotate === kind)])
  return api.post('/swarm/update', {
    query: {
      ...Object.fromEntries(rotations),
      ...(change.isCompromised === true ? { compromised: '1' } : {}),
      ...(change.isForced === true ? { force: '1' } : {}),
      version: String(cluster.Version?.Index ?? 0),
    },
    body: change.spec,
  })
}

/** Applies the flags of `init` or `swarm update` to the spec, and returns the result. */
export async function clusterSpec(
  spec: ClusterSpecJson,
  sources: { readonly flags: FlagValues; readonly io: CliIo; readonly caCert?: string },
): Promise<ClusterSpecJson> {
  const { flags } = sources
  const set = <T>(name: string, field: string, read: (text: string) => T): Record<string, T> => {
    const value = given(flags, name, read)
    return value === undefined ? {} : { [field]: value }
  }
  const link = given(flags, 'link', readLink)
  const { [nameLabel]: nameBefore = '', ...others } = spec.Labels ?? {}
  const name = given(flags, 'name', String) ?? nameBefore
  const labels = {
    ...others,
    ...(name === '' ? {} : { [nameLabel]: name }),
    ...(flags.isSet('offline-secrets')
      ? { [offlineSecretsLabel]: String(flags.isOn('offline-secrets')) }
      : {}),
    ...(link === undefined ? {} : { [trafficProfileLabel]: link }),
    ...set('node-domain', nodeDomainLabel, readNodeDomain),
    ...set('trusted-nodes', trustedNodesLabel, readTrustedNodes),
  }
  return {
    ...spec,
    ...(spec.Labels === undefined && Object.keys(labels).length === 0 ? {} : { Labels: labels }),
    Orchestration: {
      ...spec.Orchestration,
      ...set('task-history-limit', 'TaskHistoryRetentionLimit', readInt),
    },
    Raft: {
      ...spec.Raft,
      ...set('max-snapshots', 'KeepOldSnapshots', readUint),
      ...set('snapshot-interval', 'SnapshotInterval', readUint),
    },
    Dispatcher: {
      ...spec.Dispatcher,
      ...(link === undefined ? {} : { HeartbeatPeriod: heartbeatMsOf[link] * nsPerMs }),
      ...set('dispatcher-heartbeat', 'HeartbeatPeriod', parseDuration),
    },
    CAConfig: await caConfig(spec, sources),
    EncryptionConfig: {
      AutoLockManagers: flags.isSet('autolock')
        ? flags.isOn('autolock')
        : (spec.EncryptionConfig?.AutoLockManagers ?? false),
    },
  }
}

/** The cluster would take an empty label for no setting, and an unset shell variable must not end the protection. */
function readTrustedNodes(text: string): string {
  if (text !== '') return text
  throw exitError(
    '--trusted-nodes is empty: write a constraint such as node.role==manager, or "all"',
    1,
  )
}

function readLink(text: string): TrafficProfile {
  const link = trafficProfiles.find((each) => each === text)
  if (link !== undefined) return link
  throw exitError(
    `invalid link ${JSON.stringify(text)}, only ${trafficProfiles.join(' and ')} are supported`,
    1,
  )
}

/**
 * Returns the settings of the certificate authority with --cert-expiry and --external-ca applied.
 */
export async function caConfig(
  spec: ClusterSpecJson,
  sources: { readonly flags: FlagValues; readonly io: CliIo; readonly caCert?: string },
) {
  const { flags, io, caCert } = sources
  const expiry = given(flags, 'cert-expiry', parseDuration)
  const authorities: ExternalCaJson[] = []
  for (const text of flags.all('external-ca')) {
    const { caFile, ...authority } = parseExternalCa(text)
    const cert = caFile === undefined ? caCert : await readPem(io, caFile)
    authorities.push(cert === undefined ? authority : { ...authority, CACert: cert })
  }
  return {
    ...spec.CAConfig,
    ...defined({ NodeCertExpiry: expiry }),
    ...(authorities.length === 0 ? {} : { ExternalCAs: authorities }),
  }
}

/** Reads a file of certificates or keys. Throws if the file is not in PEM format. */
export async function readPem(io: CliIo, path: string): Promise<string> {
  const text = decodeTextFile(await readSmallFile(io, path))
  if (/-----BEGIN [^-]+-----[\s\S]*-----END [^-]+-----/.test(text)) return text
  throw invalid('file contents must be in PEM format')
}

function readNodeDomain(text: string): string {
  const fault = nodeDomainFault(text)
  if (fault !== undefined)
    throw exitError(`invalid --node-domain ${JSON.stringify(text)}: it ${fault}`, 1)
  return text
}
