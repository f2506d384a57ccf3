// The flags of `init`, `join`, `swarm update` and `ca`.

import { availabilityHelp, durationUnits } from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'

export const caFlags: readonly Flag[] = [
  {
    name: 'cert-expiry',
    kind: 'duration',
    help: `Maximum age of a connected node's key, which is rotated automatically; certificates never expire ${durationUnits}`,
    default: '2160h0m0s',
  },
  {
    name: 'external-ca',
    kind: 'externalCa',
    help: 'Not supported; Skep always uses its built-in CA and rejects this flag',
  },
]
export const swarmFlags: readonly Flag[] = [
  {
    name: 'task-history-limit',
    kind: 'int',
    help: 'Task history retention limit',
    default: '5',
  },
  {
    name: 'dispatcher-heartbeat',
    kind: 'duration',
    help: `Dispatcher heartbeat period ${durationUnits}; initially 1s, or 5s with --link metered`,
  },
  {
    name: 'max-snapshots',
    kind: 'uint',
    help: 'Number of additional Raft snapshots to retain',
    since: '1.25',
  },
  {
    name: 'snapshot-interval',
    kind: 'uint',
    help: 'Number of log entries between Raft snapshots',
    default: '10000',
    since: '1.25',
  },
  {
    name: 'link',
    kind: 'string',
    help: 'Type of network between the nodes ("lan", "metered"); metered sends fewer heartbeats and detects failures later',
  },
  {
    name: 'node-domain',
    kind: 'string',
    help: 'DNS name of the managers, at which they also accept workers on port 443, or "off"',
  },
  {
    name: 'trusted-nodes',
    kind: 'string',
    help: 'Constraint of the nodes that may run and reach any service, or "all"; other nodes get only the services that select them',
  },
  {
    name: 'acme',
    kind: 'string',
    help: 'Directory URL of the ACME server that issues HTTPS certificates, or "off" (a new cluster uses Let\'s Encrypt)',
  },
  {
    name: 'acme-ca',
    kind: 'string',
    help: 'Path to the PEM root certificate that the managers trust for the HTTPS of the ACME server ("" removes it)',
  },
  {
    name: 'acme-dns',
    kind: 'string',
    help: 'Secret with the DNS provider that validates all domains through DNS instead of port 80 ("" removes it)',
  },
  {
    name: 'acme-email',
    kind: 'string',
    help: 'Contact address of the ACME account ("" removes it)',
  },
  {
    name: 'acme-private',
    kind: 'bool',
    help: 'Request certificates for private names and addresses from your own ACME server instead of the internal CA',
  },
  {
    name: 'acme-eab',
    kind: 'string',
    help: 'External account binding, if the ACME server requires one (format: "<kid>:<key>")',
  },
  ...caFlags,
]
const addressHelp = 'address (format: "<ip|interface>[:port]")'
const addressFlags: readonly Flag[] = [
  {
    name: 'listen-addr',
    kind: 'nodeAddress',
    help: `Listen ${addressHelp}`,
    default: '0.0.0.0:2377',
  },
  { name: 'advertise-addr', kind: 'string', help: `Advertised ${addressHelp}` },
  {
    name: 'data-path-addr',
    kind: 'string',
    help: 'Address or interface to use for data path traffic (format: "<ip|interface>")',
    since: '1.31',
  },
  { name: 'availability', kind: 'string', help: availabilityHelp, default: 'active' },
]

/** The flags of `swarm init`, which the top-level `init` also uses. */
export const initFlags: readonly Flag[] = [
  ...addressFlags,
  {
    name: 'data-path-port',
    kind: 'uint32',
    help: 'Port number to use for data path traffic (1024 - 49151). If no value is set or is set to 0, the default port is used.',
    since: '1.40',
  },
  {
    name: 'force-new-cluster',
    kind: 'bool',
    help: 'Force create a new cluster from current state',
  },
  {
    name: 'autolock',
    kind: 'bool',
    help: 'Enable manager autolocking (requiring an unlock key to start a stopped manager)',
  },
  {
    name: 'default-addr-pool',
    kind: 'ipNetSlice',
    help: 'default address pool in CIDR format',
    default: '[]',
    since: '1.39',
  },
  {
    name: 'default-addr-pool-mask-length',
    kind: 'uint32',
    help: 'default address pool subnet mask length',
    default: '24',
    since: '1.39',
  },
  ...swarmFlags,
]
/** The --dry-run flag of `recover` and `init --force-new-cluster`. */
export const dryRunFlag: Flag = {
  name: 'dry-run',
  kind: 'bool',
  help: 'Show what would be done, without doing it',
}
/**
 * The flags of `swarm join`. The top-level `join` uses them too, but also accepts the token as an
 * argument.
 */
export const proxyFlag: Flag = {
  name: 'proxy',
  kind: 'string',
  help: 'Proxy through which this worker reaches the domain of the managers, as http://[USER:PASSWORD@]HOST:PORT',
}

export const joinFlags: readonly Flag[] = [
  ...addressFlags,
  proxyFlag,
  { name: 'token', kind: 'string', help: 'Token for entry into the swarm' },
]

export const keyFileFlag: Flag = {
  name: 'key-file',
  kind: 'string',
  help: 'File that contains the encryption key of the backup',
}
