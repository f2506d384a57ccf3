// Defines the default values of absent spec fields. They match Swarm (swarmkit api/defaults),
// except that the heartbeat period is one second. Controllers, inspect (`insertDefaults=true`) and
// tests use them.

import { nsPerSecond } from '../base/time.ts'
import type { ClusterSpec } from './cluster.ts'
import type { RestartPolicy, UpdateConfig } from './service.ts'

const defaultUpdate = {
  parallelism: 1,
  delayNs: 0,
  failureAction: 'pause',
  monitorNs: 5 * nsPerSecond,
  maxFailureRatio: 0,
  order: 'stop-first',
} as const satisfies Required<UpdateConfig>

export const defaultRestart = {
  condition: 'any',
  delayNs: 5 * nsPerSecond,
  maxAttempts: 0,
  windowNs: 0,
} as const satisfies Required<RestartPolicy>

export const defaultStopGraceNs = 10 * nsPerSecond

/** The longest stop grace period that a shutdown of the machine waits for. */
export const shutdownGraceSecondsMax = 600

export const defaultClusterSpec: ClusterSpec = {
  name: 'default',
  labels: {},
  orchestration: { taskHistoryLimit: 5 },
  raft: {
    snapshotInterval: 10_000,
    keepOldSnapshots: 0,
    logEntriesForSlowFollowers: 500,
    electionTick: 10,
    heartbeatTick: 1,
  },
  dispatcher: { heartbeatPeriodNs: nsPerSecond },
  ca: { nodeCertExpiryNs: 90 * 24 * 3_600 * nsPerSecond },
  taskDefaults: {},
  encryption: { autoLockManagers: false },
}

/** Returns the update configuration with defaults filled in. */
export function fullUpdate(config: UpdateConfig | undefined): Required<UpdateConfig> {
  return { ...defaultUpdate, ...config }
}

/** Returns the restart policy with defaults filled in. */
export function fullRestart(policy: RestartPolicy | undefined): Required<RestartPolicy> {
  return { ...defaultRestart, ...policy }
}
