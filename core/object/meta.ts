// Defines the fields that all kinds of objects share: ID, version, timestamps, name and labels.

/** The metadata of every object. */
export interface Meta<Id extends string> {
  readonly id: Id
  /**
   * The Raft index of the last change. The API uses it for optimistic locking ("update out of
   * sequence").
   */
  readonly version: number
  readonly createdAtMs: number
  readonly updatedAtMs: number
}

/** A name and labels, like Annotations in the Docker API. */
export interface Annotations {
  readonly name: string
  readonly labels: Labels
}

export type Labels = Readonly<Record<string, string>>

/**
 * Reports whether this is a valid service or network name: letters and digits, with "-" and "_"
 * allowed only in the middle.
 */
export function isDnsName(name: string): boolean {
  return /^[a-zA-Z0-9](?:[-_a-zA-Z0-9]*[a-zA-Z0-9])?$/.test(name)
}

export function pickLabels(labels: Labels, names: readonly string[]): Labels {
  return Object.fromEntries(Object.entries(labels).filter(([name]) => names.includes(name)))
}
