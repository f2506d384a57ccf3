// Describes a plan (plan.ts) and its steps.

import type { NetworkId } from '../base/id.ts'
import type { NetworkSpec } from '../object/network.ts'
import type { ServiceSpec } from '../object/service.ts'
import type { RevisionFile, RevisionService } from '../object/stack-revision.ts'
import type { RunningService } from './state.ts'

export interface ServiceStep {
  readonly type: 'service'
  /** `repeat` sends an unchanged spec again, for example to run a job. */
  readonly action: 'create' | 'update' | 'repeat' | 'keep'
  /** The service's position in the revision. */
  readonly index: number
  /** The service with the protections that it keeps. */
  readonly wanted: RevisionService
  readonly before?: RunningService
  /** The running services whose protections this service continues. */
  readonly predecessors: readonly ServiceSpec[]
  /** True if the tasks are replaced although their spec stays the same. */
  readonly isForced: boolean
  /** True if the name of the image has come to mean another image. */
  readonly hasNewImage?: true
  /** The dependencies whose replacement is the only reason to replace the tasks. */
  readonly restartCauses?: readonly string[]
}

export type PlanStep =
  | { readonly type: 'remove'; readonly service: RunningService }
  | ReleaseStep
  | NetworkStep
  /** Gives a secret or config its labels, and makes it the newest version of its name. */
  | { readonly type: 'file'; readonly file: RevisionFile }
  | ServiceStep

export interface PlanRefusal {
  /** The name is empty if the refusal is about a network, a secret or a config. */
  readonly service: string
  /** The path of the setting below the service in a Compose file. */
  readonly place: readonly string[]
  readonly message: string
}

export interface StackPlan {
  readonly steps: readonly PlanStep[]
  readonly warnings: readonly string[]
  /** If this list is not empty, no step may be executed. */
  readonly refusals: readonly PlanRefusal[]
}

/** Takes from a service what another service is about to get. The service is updated later. */
export interface ReleaseStep {
  readonly type: 'release'
  readonly service: RunningService
  /** The stored spec without the host names, ports and addresses that move. */
  readonly spec: ServiceSpec
  /** True if data moves, so that the tasks must stop before their replacements are ready. */
  readonly isStopping: boolean
  /** Says what moves where. */
  readonly moves: readonly string[]
}

export type NetworkStep =
  | { readonly type: 'network'; readonly action: 'create'; readonly spec: NetworkSpec }
  | {
      readonly type: 'network'
      readonly action: 'update' | 'replace'
      readonly spec: NetworkSpec
      readonly id: NetworkId
      readonly details: readonly string[]
    }
