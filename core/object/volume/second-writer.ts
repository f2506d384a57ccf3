// Describes a container that runs, or has recently run, where only a service's task should. Its node
// reports it to the managers.

/**
 *   stray     it has a task's labels, but is not the container of a live task
 *   stopped   it was such a container, ran beside a task on the same data, and the node has stopped it
 *   project   it is a task of the same project under another stack name
 *   foreign   it belongs to no task, and runs the program of a task on that task's data
 */
export const secondWriterTypes = ['stray', 'stopped', 'project', 'foreign'] as const

export interface SecondWriter {
  readonly type: (typeof secondWriterTypes)[number]
  /** The container's name. For the type `project`, this is the name of the container's service. */
  readonly name: string
  /** The name of the affected service. */
  readonly service: string
  /** The volume or host path to which the container can write, if any. */
  readonly data?: string
}

/** A node reports at most this many containers, which keeps its description small. */
export const secondWritersMax = 16
