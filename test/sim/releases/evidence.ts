// Describes all that the oracle may know: the plan, what the containers have done, and what Skep claims.

import type { Demand, Flaw, Part, Plan } from './plan.ts'

/** One version of a part. Only the story knows its flaw. */
export interface Version {
  readonly image: string
  readonly part: Part
  readonly number: number
  readonly flaw: Flaw | undefined
  readonly demands: readonly Demand[]
  readonly memoryGiB: number
  /** The number of the migration that must have run before. */
  readonly schema: number
}

/** One start of a program. */
export interface Run {
  readonly node: string
  readonly slot: number
  readonly version: Version
  readonly atMs: number
  readonly container: {
    readonly state: 'created' | 'running' | 'ended'
    readonly health?: 'starting' | 'healthy' | 'unhealthy'
    readonly exitCode?: number
    /** Present if a power cut has ended the program. */
    readonly cause?: string
  }
}

/** What the commands and the API show. */
export interface Claims {
  readonly intent: 'deploy' | 'commit' | 'rollback' | 'return'
  readonly isWatching: boolean
  readonly failure: string
  readonly current: number
  /** The revision of the boxes that are outside a pilot. */
  readonly base: number | undefined
  readonly revisions: ReadonlyMap<
    number,
    { readonly state: string; readonly failure: string; readonly versions: readonly Version[] }
  >
  /** The number of replicas, by the key of each replicated part. */
  readonly replicas: ReadonlyMap<string, number>
  readonly problems: readonly string[]
  /** All that `agent status` prints. */
  readonly status: string
  readonly boxes: readonly {
    readonly name: string
    readonly state: string
    readonly revision: number
    readonly message: string
  }[]
}

export interface Evidence {
  readonly plan: Plan
  readonly nowMs: number
  /** The time at which the present automatic rollback began, or 0. */
  readonly returnSinceMs: number
  readonly nodes: readonly string[]
  readonly runs: readonly Run[]
  /** The runs that have not ended. */
  readonly live: readonly Run[]
  /** The versions in the operator's files. */
  readonly files: ReadonlyMap<string, Version>
  readonly memoryGiBOf: (node: string) => number
  readonly isPaused: (node: string) => boolean
  readonly isOn: (node: string) => boolean
  /** Returns the runs of a part that are running, and have passed their health check. */
  readonly serving: (key: string, node?: string) => readonly Run[]
}
