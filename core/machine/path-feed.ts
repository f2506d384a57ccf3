// Tells each node which of its paths the scheduler needs to know about (core/schedule/host-paths.ts).
// A node is asked only about the services whose constraints allow that node, so it learns nothing
// about a service that it could not be given. The home of a Compose project can move to any such node.

import { equal } from '../base/equal.ts'
import type { NodeId, ServiceId } from '../base/id.ts'
import { noMeshChange } from '../dispatch/mesh.ts'
import { noOverlayChange } from '../dispatch/overlay.ts'
import type { Assignments, PathQuestion } from '../dispatch/protocol.ts'
import type { Node } from '../object/node.ts'
import { isWanted, type Task } from '../object/task.ts'
import { hasPathTemplates } from '../schedule/host-paths.ts'
import { isAllowedOn } from '../schedule/placement-check.ts'
import { askedPathsOf, hasAskedPaths } from '../schedule/requirements.ts'
import { withoutHome } from '../spec/project-home.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'

/** One task of each group whose paths are equal, by a key that identifies the group. */
type Samples = ReadonlyMap<string, Task>

const noQuestion: PathQuestion = { paths: [], isAwaited: false }

export const noChange: Assignments = {
  isComplete: false,
  tasks: [],
  removed: [],
  files: [],
  removedFiles: [],
  overlay: noOverlayChange,
  mesh: noMeshChange,
}

export class PathFeed {
  readonly #view: () => View
  /** Contains only the services that use paths. */
  readonly #samples = new Map<ServiceId, Samples>()
  /** The last question that each node was sent, unless it was empty. */
  readonly #sent = new Map<NodeId, PathQuestion>()

  /** `view` returns the committed state. */
  constructor(view: () => View) {
    this.#view = view
    for (const { id } of view().all('service')) this.#sample(id)
  }

  /** Returns the question for a node's complete assignments, or undefined if it is empty. */
  complete(nodeId: NodeId): PathQuestion | undefined {
    this.#sent.delete(nodeId)
    return this.#ask(nodeId)
  }

  /** Returns a message for each node in `open` whose question the applied changes have altered. */
  take(applied: readonly Applied[], open: ReadonlySet<NodeId>): ReadonlyMap<NodeId, Assignments> {
    const services = new Set<ServiceId>()
    const nodes = new Set<NodeId>()
    for (const { before, after } of applied) {
      const object = after ?? before
      if (object?.kind === 'task' && hasAskedPaths(object)) services.add(object.serviceId)
      if (object?.kind === 'service' && this.#samples.has(object.id)) services.add(object.id)
      if (object?.kind !== 'node') continue
      if (after === undefined) this.#sent.delete(object.id)
      else if (open.has(object.id)) nodes.add(object.id)
    }
    const isChanged = [...services].filter((id) => this.#sample(id)).length > 0
    const messages = new Map<NodeId, Assignments>()
    for (const id of isChanged ? open : nodes) {
      const paths = this.#ask(id)
      if (paths !== undefined) messages.set(id, { ...noChange, paths })
    }
    return messages
  }

  /** Updates the samples of a service, and reports whether they have changed. */
  #sample(id: ServiceId): boolean {
    const service = this.#view().get('service', id)
    const samples = new Map<string, Task>()
    for (const task of service === undefined ? [] : this.#view().tasksOfService(id)) {
      // The finished tasks of a job count too, so that its next run does not wait for answers.
      const isCurrent = isWanted(task) || task.specVersion === service?.specVersion
      if (!isCurrent || !hasAskedPaths(task)) continue
      const slot = hasPathTemplates(task) ? task.slot : 0
      const waiting = isWaiting(task) ? (task.nodeId ?? 'any') : ''
      samples.set(
        JSON.stringify([task.specVersion, task.serviceLabels, slot, waiting]),
        withoutHome(task),
      )
    }
    const before = this.#samples.get(id) ?? new Map()
    if (samples.size === 0) this.#samples.delete(id)
    else this.#samples.set(id, samples)
    return before.size !== samples.size || [...samples.keys()].some((key) => !before.has(key))
  }

  /** Returns the node's question if it differs from the last one, and records it as sent. */
  #ask(id: NodeId): PathQuestion | undefined {
    const node = this.#view().get('node', id)
    const question = node === undefined ? noQuestion : this.#questionFor(node)
    if (equal(question, this.#sent.get(id) ?? noQuestion)) return undefined
    if (question.paths.length === 0) this.#sent.delete(id)
    else this.#sent.set(id, question)
    return question
  }

  #questionFor(node: Node): PathQuestion {
    const tasks = [...this.#samples.values()]
      .flatMap((samples) => [...samples.values()])
      .filter((task) => isAllowedOn(node, task))
    const paths = new Set(tasks.flatMap((task) => askedPathsOf(task, node)))
    if (paths.size === 0) return noQuestion
    const isAwaited = tasks.some((task) => isWaiting(task) && (task.nodeId ?? node.id) === node.id)
    return { paths: [...paths].sort(), isAwaited }
  }
}

function isWaiting(task: Task): boolean {
  return task.status.state === 'pending' && isWanted(task)
}
