// The traffic profile sets how often idle managers and nodes send heartbeats. On a metered link,
// heartbeats are rare, so failures take longer to detect.
//
//            Raft heartbeat   election     node heartbeat    grace period
//   lan      200 ms           0.5 - 1 s    1 s               3 heartbeats
//   metered  2 s              5 - 10 s     5 s               4 heartbeats
//
// The profile is a cluster label, so it is replicated and all managers use the same profile.

import type { Cluster } from './cluster.ts'
import { graceHeartbeats } from './lease.ts'

/**
 * The cluster label that selects the traffic profile, which sets how often heartbeats are sent. Any
 * value other than `metered` means `lan`.
 */
export const trafficProfileLabel = 'skep.link'
export const trafficProfiles = ['lan', 'metered'] as const
export type TrafficProfile = (typeof trafficProfiles)[number]

export interface ProfileTiming {
  /**
   * The length of a Raft tick. Heartbeats are sent every 2 ticks, and an election starts after 5 to
   * 10 ticks.
   */
  readonly tickMs: number
  /** The number of heartbeats that a node may miss before it is marked down. */
  readonly graceHeartbeats: number
}

/** The default heartbeat period of nodes for each profile. */
export const heartbeatMsOf: Readonly<Record<TrafficProfile, number>> = {
  lan: 1_000,
  metered: 5_000,
}

const timings: Readonly<Record<TrafficProfile, ProfileTiming>> = {
  lan: { tickMs: 100, graceHeartbeats },
  metered: { tickMs: 1_000, graceHeartbeats: 4 },
}

/** Returns the timing of the cluster's profile, or the `lan` timing if there is no cluster yet. */
export function timingOf(cluster: Pick<Cluster, 'spec'> | undefined): ProfileTiming {
  return timings[trafficProfileOf(cluster)]
}

export function trafficProfileOf(cluster: Pick<Cluster, 'spec'> | undefined): TrafficProfile {
  return cluster?.spec.labels[trafficProfileLabel] === 'metered' ? 'metered' : 'lan'
}
