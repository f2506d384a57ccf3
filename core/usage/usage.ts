// Figures: what nodes, services and tasks use, as the JSON of GET /skep/figures. The API, the page and `agent top`
// all read these types.
//
//   /skep/figures                             Figures         after a second: rates need two readings
//   /skep/figures?follow=true                 Figures         a line each 2 s; each 10 s on a metered link
//     &service=NAME ... | &tasks=true                         with the tasks of these services, or with all
//   /skep/figures?history=true&service=NAME   History         all its tasks together
//   /skep/figures?history=true&node=NAME      History         the whole machine
//   /skep/figures?history=true                ServiceTrends   a small curve of CPU for each service
//
// NAME may also be an id. A worker, or a locked manager, answers for itself alone. Ids are cut to 12 characters, as
// the overview has them.

/** What something uses. A figure that the kernel does not count there is absent, never 0. */
export interface Usage {
  /** Processors that are kept busy: 0.5 is half of one, which `docker stats` calls 50 %. */
  readonly Cpu?: number
  /** Bytes, without the pages of files that the kernel would give back. */
  readonly Memory?: number
  /** Bytes a second by the network. Absent for tasks in the host's network: the node has counted those. */
  readonly Received?: number
  readonly Sent?: number
  /** Bytes a second from and to disks. */
  readonly Read?: number
  readonly Written?: number
  /** New connections a second that published ports have given to tasks. Absent where there is no such port. */
  readonly Connections?: number
}

export interface UsageSnapshot {
  /** Milliseconds since 1970, by the clock of the node that answers. */
  readonly AtMs: number
  /** How often a line comes when they are followed. */
  readonly EveryMs: number
  /** True where the node that answers is no open manager, and tells of itself alone. */
  readonly IsAlone?: true
  /** Those that have answered, by name. Each node of the cluster is here or in `Missed`. */
  readonly Nodes: readonly NodeUsage[]
  /** Those with a container on one of these nodes, by name: the sums of their tasks. */
  readonly Services: readonly ServiceUsage[]
  /** Only those that were asked for. */
  readonly Tasks: readonly TaskUsage[]
  readonly Missed: readonly MissedNode[]
}

/** The whole machine, with what is not the cluster's. Its share of CPU is `Cpu / Cpus`. */
export interface NodeUsage extends Usage {
  readonly ID: string
  readonly Name: string
  readonly Cpus: number
  readonly MemoryTotal: number
  /** Bytes in use on its fullest disk of state and images, and those with the free ones: `Disk / DiskTotal` is `df`'s share. */
  readonly Disk?: number
  readonly DiskTotal?: number
  /** Tasks whose containers run there. */
  readonly Tasks: number
}

export interface ServiceUsage extends Usage {
  readonly ID: string
  readonly Name: string
  /** Tasks that are in the sums. */
  readonly Tasks: number
}

export interface TaskUsage extends Usage {
  readonly ID: string
  readonly ServiceID: string
  readonly NodeID: string
  /** As `GET /tasks` has it; 0 for global services. */
  readonly Slot: number
}

/** A node of which there are no figures. */
export interface MissedNode {
  readonly ID: string
  readonly Name: string
  /** "the node is down", "no answer for 5 s", "its agent is too old to tell figures: upgrade it". */
  readonly Reason: string
}

/** Oldest first; null is a hole: nothing ran, or nobody has looked. */
export type Points = readonly (number | null)[]

/**
 * Curves of one length, in the units of `Usage`. Of rates a point is the mean, of memory and disk the highest.
 * A curve that would be one hole is absent.
 */
export type UsageSeries = {
  readonly [Name in keyof Usage | 'Disk']?: Points
} & {
  /** The last point is the newest; the one `n` before it is of about `AtMs - n * StepMs`. */
  readonly StepMs: number
}

export interface History {
  /** Milliseconds since 1970, by the clock of the node that answers. Other nodes' points are placed by their age. */
  readonly AtMs: number
  /**
   * Where the curves begin, if that is less than a day ago: they are in memory, and begin anew with their agent.
   * `AtMs` while there is no point yet: the first comes a minute after a node's first container.
   */
  readonly SinceMs?: number
  /** 60 points, a minute each. */
  readonly Hour: UsageSeries
  /** 288 points, five minutes each. */
  readonly Day: UsageSeries
  /** Nodes whose part is not in the curves. */
  readonly Missed: readonly MissedNode[]
}

export interface ServiceTrends {
  readonly AtMs: number
  /** Half an hour: each curve has 48 points. */
  readonly StepMs: number
  /** Those that have run within a day, by name. */
  readonly Services: readonly { readonly ID: string; readonly Name: string; readonly Cpu: Points }[]
  readonly Missed: readonly MissedNode[]
}
