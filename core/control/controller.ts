// Defines the interface of controllers. A controller is a function that examines one service and
// writes the changes that bring the service closer to its desired state. One run of the controllers
// is called a pass.
//
// A controller reads and writes only the draft, which is the cluster state plus the uncommitted
// changes. It keeps no state between calls. Anything that a controller must remember is stored in a
// cluster object, so that a new leader can continue. To run again at a later time, a controller
// calls `wake`.

import { memoized } from '../base/maps.ts'
import type { Random } from '../base/random.ts'
import type { Node } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import type { Draft } from '../store/draft.ts'

export interface ControlContext {
  readonly random: Random
  /**
   * Requests another controller pass for this service at the given time. If `wake` is called
   * several times, the earliest time wins.
   */
  readonly wake: (atMs: number) => void
  /**
   * Reports whether the task's node has confirmed the stored status to this leader, and has missed no
   * heartbeat. If not, that status may be stale.
   */
  readonly isHeard: (task: Task) => boolean
  /** The time at which this manager became the leader. The cluster may have been down before. */
  readonly leadingSinceMs: number
}

/**
 * The draft (uncommitted changes) and the context for one run of the controllers on one service.
 */
export interface ControlPass extends ControlContext {
  readonly draft: Draft
  /** Limits the pass to the nodes that are meant to run one version (cohorts.ts). */
  readonly cohort?: readonly Node[]
}

export type Controller = (pass: ControlPass, service: Service) => void

/** Returns the nodes that the pass covers. */
export function nodesIn({ draft, cohort }: ControlPass): readonly Node[] {
  return cohort ?? draft.all('node')
}

/** Returns the service's tasks on the nodes that the pass covers. */
export function tasksIn({ draft, cohort }: ControlPass, { id }: Service): readonly Task[] {
  if (cohort === undefined) return draft.tasksOfService(id)
  if (cohort.length > 1) return filterOf(cohort)(draft.tasksOfService(id))
  // Each node that has fallen back is a cohort, and must not read the tasks of all other nodes.
  return cohort.flatMap((node) =>
    draft.tasksOfNode(node.id).filter(({ serviceId }) => serviceId === id),
  )
}

/** The filter returns the same list until a task changes, so that `slotsOf` can reuse its result. */
const filterOf = memoized((cohort: readonly Node[]) => {
  const ids = new Set<Task['nodeId']>(cohort.map(({ id }) => id))
  return memoized((tasks: readonly Task[]) => tasks.filter(({ nodeId }) => ids.has(nodeId)))
})

/**
 * Returns a cache that computes the value for each key only once per controller pass. It is meant
 * for queries that would otherwise be repeated for every task of a service. The key must include
 * every input that a controller can change during the pass.
 */
export function oncePerPass<T>(): (pass: ControlPass, key: string, find: () => T) => T {
  const passes = new WeakMap<ControlPass, Map<string, { readonly value: T }>>()
  return (pass, key, find) => {
    const answers = passes.get(pass) ?? new Map<string, { readonly value: T }>()
    const answer = answers.get(key) ?? { value: find() }
    passes.set(pass, answers.set(key, answer))
    return answer.value
  }
}
