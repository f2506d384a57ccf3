// Defines the JSON of GET /skep/usage (also served as /skep/figures), which reports the resource
// usage of nodes, services and tasks. The API, the web UI and `agent top` share these types.
//
//   /skep/usage                             UsageSnapshot   takes a second, because rates need two readings
//   /skep/usage?follow=true                 UsageSnapshot   one line every 2 s, or every 10 s on a metered link
//     &service=NAME ... | &tasks=true                       includes the tasks of these services, or all tasks
//   /skep/usage?history=true&service=NAME   History         the sum of the service's tasks
//   /skep/usage?history=true&node=NAME      History         the whole machine
//   /skep/usage?history=true                ServiceTrends   a short CPU series for each service
//
// NAME may also be an ID. A worker or a locked manager reports only its own node. IDs are shortened
// to 12 characters, as in the overview.

/**
 * The resource usage of a node, service or task. A value that the kernel does not track is absent,
 * never 0.
 */
export interface Usage {
  /**
   * The number of busy processors. 0.5 is half of one processor, which `docker stats` shows as 50%.
   */
  readonly Cpu?: number
  /** The memory in bytes, excluding the reclaimable page cache. */
  readonly Memory?: number
  /**
   * The network traffic in bytes per second. It is absent for tasks on the host network, whose
   * traffic counts toward the node.
   */
  readonly Received?: number
  readonly Sent?: number
  /** The disk I/O in bytes per second. */
  readonly Read?: number
  readonly Written?: number
  /**
   * New connections per second through published ports. It is absent if there is no published port.
   */
  readonly Connections?: number
}

export interface UsageSnapshot {
  /** The Unix time in milliseconds on the responding node. */
  readonly AtMs: number
  /** The interval at which new snapshots are sent if the request has `follow=true`. */
  readonly EveryMs: number
  /**
   * Set if the responding node reports only its own usage. This applies to every node except an
   * unlocked manager.
   */
  readonly IsAlone?: true
  /** The nodes that responded, sorted by name. Every other node of the cluster is in `Missed`. */
  readonly Nodes: readonly NodeUsage[]
  /**
   * The total usage of each service, sorted by service name. A service is listed only if one of the
   * responding nodes has a container of that service.
   */
  readonly Services: readonly ServiceUsage[]
  /** The tasks that the request selected. */
  readonly Tasks: readonly TaskUsage[]
  readonly Missed: readonly MissedNode[]
}

/**
 * The usage of the whole machine, including processes outside the cluster. The CPU utilization is
 * `Cpu / Cpus`.
 */
export interface NodeUsage extends Usage {
  readonly ID: string
  readonly Name: string
  readonly Cpus: number
  readonly MemoryTotal: number
  /**
   * The used bytes and total bytes of the fullest disk among the disks that store state or images.
   * `Disk / DiskTotal` matches the percentage in `df`.
   */
  readonly Disk?: number
  readonly DiskTotal?: number
  /** The number of tasks with a running container on the node. */
  readonly Tasks: number
}

export interface ServiceUsage extends Usage {
  readonly ID: string
  readonly Name: string
  /** The number of tasks that are included in the totals. */
  readonly Tasks: number
}

export interface TaskUsage extends Usage {
  readonly ID: string
  readonly ServiceID: string
  readonly NodeID: string
  /** The slot number as in `GET /tasks`, which is 0 for global services. */
  readonly Slot: number
}

/** A node whose usage is not available. */
export interface MissedNode {
  readonly ID: string
  readonly Name: string
  /** For example "the node is down" or "no response for 5 seconds". */
  readonly Reason: string
}

/**
 * The points of a time series, oldest first. A null is a gap in which nothing ran or nothing was
 * measured.
 */
export type Points = readonly (number | null)[]

/**
 * Time series of equal length, in the units of `Usage`. For a rate, each point is the mean value.
 * For memory or disk usage, each point is the peak value. A series without any data is absent.
 */
export type UsageSeries = {
  readonly [Name in keyof Usage | 'Disk']?: Points
} & {
  /**
   * The interval between data points. The point that is n positions before the last point was
   * measured at about `AtMs - n * StepMs`.
   */
  readonly StepMs: number
}

export interface History {
  /**
   * The Unix time in milliseconds on the responding node. Points from other nodes are aligned by
   * their age.
   */
  readonly AtMs: number
  /**
   * The time at which the history starts, if that is less than a day ago. The history is kept in
   * memory and is lost when the agent restarts. The first sample is recorded one minute after a
   * node's first container starts. Before the first sample, this field equals `AtMs`.
   */
  readonly SinceMs?: number
  /** 60 points of one minute each. */
  readonly Hour: UsageSeries
  /** 288 points of five minutes each. */
  readonly Day: UsageSeries
  /** The nodes whose data is missing from the series. */
  readonly Missed: readonly MissedNode[]
}

export interface ServiceTrends {
  readonly AtMs: number
  /**
   * The interval between two points of a series, which is half an hour. Each series has 48 points.
   */
  readonly StepMs: number
  /** The services that have run during the last day, sorted by name. */
  readonly Services: readonly { readonly ID: string; readonly Name: string; readonly Cpu: Points }[]
  readonly Missed: readonly MissedNode[]
}
