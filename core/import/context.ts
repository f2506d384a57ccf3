// Defines the input of an import's plan, and the state that the parts of the planner share.

import { CodedError } from '../base/error.ts'
import type { SeenNode, Snapshot } from './snapshot.ts'

export interface ImportInput {
  readonly swarm: Snapshot
  readonly cluster: Snapshot
  /** The stacks, and the services outside a stack, that the user has named. None means all. */
  readonly names: readonly string[]
  /** The services that start although they could run twice. */
  readonly included: readonly string[]
  /** The volumes that Skep finds on its nodes. */
  readonly volumes: readonly SeenVolume[]
  /** The VOLUME paths of the images that the Swarm's manager has. */
  readonly imageVolumes: ReadonlyMap<string, readonly string[]>
  /** The contents of the secrets that have been read, by name. */
  readonly secretData: ReadonlyMap<string, Uint8Array>
}

export interface SeenVolume {
  readonly name: string
  readonly nodeId: string
  readonly driver: string
  readonly options: Readonly<Record<string, string>>
  readonly isUsed: boolean
}

/** Each finding is one or more complete sentences. */
export interface Findings {
  /** Any obstacle prevents the import. */
  readonly obstacles: string[]
  readonly warnings: string[]
  readonly notes: string[]
}

export interface PlanContext extends ImportInput, Findings {
  /** Maps the IDs of Swarm's nodes to Skep's nodes, which have the labels of both clusters. */
  readonly nodeOf: ReadonlyMap<string, SeenNode>
}

/** Runs one of Skep's validations, and turns its error into an obstacle. */
export function check({ obstacles }: Findings, subject: string, validate: () => void): void {
  try {
    validate()
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    obstacles.push(
      `Skep cannot accept the ${subject}: ${error.message}. Change or remove it in Swarm.`,
    )
  }
}

export function conflictText(kind: string, name: string): string {
  return `Skep already has a different ${kind} named ${name}. To replace it, run "agent ${kind} rm ${name}".`
}

export function hostnameOf({ swarm }: ImportInput, nodeId: string): string {
  return swarm.nodes.find(({ id }) => id === nodeId)?.hostname ?? nodeId
}
