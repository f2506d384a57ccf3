// Names the settings of the Swarm itself that Skep does not have. The import copies none of them,
// because they would also change the stacks that Skep already runs.

import { equal } from '../base/equal.ts'
import { number, record } from '../base/loose-json.ts'
import { formatDuration, nsPerSecond } from '../base/time.ts'
import { defaultClusterSpec as usual } from '../object/defaults.ts'
import type { PlanContext } from './context.ts'

/** The path in ClusterInfo, the value in a new Swarm, and the remedy for another value. */
type Setting = readonly [string, unknown, (value: unknown) => string]

const update = (flag: string): string => `To set it, run "agent swarm update --${flag}".`
const duration = (flag: string) => (ns: unknown) => update(`${flag} ${formatDuration(number(ns))}`)
const count = (flag: string) => (value: unknown) => update(`${flag} ${value}`)
const atInit = (flag: string) => () => `Only "agent init --${flag}" can set it.`
const viaApi = () => "To set it, send it to the route /swarm/update of Skep's API."
const adaptive = () => 'Skep adapts its elections to the network.'

const settings: readonly Setting[] = [
  [
    'Spec.EncryptionConfig.AutoLockManagers',
    false,
    () => `Without autolock, a manager's disk reveals the secrets. ${update('autolock')}`,
  ],
  ['Spec.Orchestration.TaskHistoryRetentionLimit', 5, count('task-history-limit')],
  ['Spec.Dispatcher.HeartbeatPeriod', 5 * nsPerSecond, duration('dispatcher-heartbeat')],
  ['Spec.CAConfig.NodeCertExpiry', usual.ca.nodeCertExpiryNs, duration('cert-expiry')],
  ['Spec.CAConfig.ExternalCAs', [], () => 'Skep identifies nodes by their keys, without a CA.'],
  ['Spec.Raft.SnapshotInterval', 10_000, count('snapshot-interval')],
  ['Spec.Raft.KeepOldSnapshots', 0, count('max-snapshots')],
  ['Spec.Raft.ElectionTick', 10, adaptive],
  ['Spec.Raft.HeartbeatTick', 1, adaptive],
  ['Spec.TaskDefaults.LogDriver', {}, viaApi],
  ['Spec.Labels', {}, viaApi],
  ['DefaultAddrPool', ['10.0.0.0/8'], atInit('default-addr-pool')],
  ['SubnetSize', 24, atInit('default-addr-pool-mask-length')],
  ['DataPathPort', 4789, () => 'Skep sends overlay traffic through its own port.'],
  ['Ingress', {}, () => "Skep's routing mesh has no network options."],
]

/** Warns about each setting that a user has chosen in Swarm, and that differs in Skep. */
export function checkSettings({ swarm, cluster, warnings }: PlanContext): void {
  for (const [path, initial, remedy] of settings) {
    const keys = path.split('.')
    const [value, own] = [swarm, cluster].map((each) =>
      keys.reduce<unknown>((outer, key) => record(outer)[key], each.settings),
    )
    if (equal(value ?? initial, initial) || equal(value, own)) continue
    // An object is not shown, because the options of a log driver may contain a token.
    const isDuration = /(Period|Expiry)$/.test(path)
    const shown =
      typeof value === 'object' ? '' : `=${isDuration ? formatDuration(number(value)) : value}`
    warnings.push(`The Swarm's setting ${keys.at(-1)}${shown} is not imported. ${remedy(value)}`)
  }
}
