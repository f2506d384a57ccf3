// Containers of tasks on other nodes. What only looks at one container or talks to it
// (inspect, logs, top, stats, attach, exec, cp) is asked of the node where it runs, so that a
// manager's socket answers for the whole cluster. What changes a container is the service's affair.
//
//   /containers/web.1.f3k9.../exec -> known to this engine? -> it answers
//                                  -> a task of ours?       -> its node's agent answers
//   /exec/ID/start                 -> who has made ID

import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { type Task, taskName } from '../../../core/object/task.ts'
import type { View } from '../../../core/store/view.ts'
import type { ControlApi } from '../backend.ts'
import { EngineProxy } from './engine.ts'

export interface RemoteContainers {
  /** Who answers a request for this path (without its version): this node's engine, or another's. */
  readonly engineFor: (path: string) => Promise<EngineProxy>
  /** The agent of another node. Throws unavailable where that is known to be down. */
  readonly agentOf: (nodeId: NodeId) => EngineProxy
  /** Remembers who has made an exec. */
  readonly noteExec: (id: string, engine: EngineProxy) => void
}

const containerPath =
  /^\/containers\/([^/]+)\/(json|logs|top|stats|exec|attach|resize|archive|changes|wait)$/
const execPath = /^\/exec\/([0-9a-f]+)\/(start|resize|json)$/
/** A program that was started that many others ago is no longer asked for. */
const execsMax = 1_024
const nodesMax = 256

/** Finds containers by what this manager knows of tasks; on a worker all are the engine's. */
export function createRemoteContainers(backend: ControlApi, local: EngineProxy): RemoteContainers {
  const engines = new Map<NodeId, EngineProxy>()
  const execs = new Map<string, EngineProxy>()
  const remote = (nodeId: NodeId): EngineProxy => {
    const known = engines.get(nodeId)
    if (known !== undefined) return known
    const engine = new EngineProxy({
      name: `node ${nodeId}`,
      connect: (signal) => backend.openApi(nodeId, signal),
    })
    keep(engines, nodesMax)
    engines.set(nodeId, engine)
    return engine
  }
  const agentOf = (nodeId: NodeId): EngineProxy => {
    checkNode(backend, nodeId)
    return remote(nodeId)
  }
  return {
    engineFor: async (path) => {
      const exec = execPath.exec(path)?.[1]
      if (exec !== undefined) return execs.get(exec) ?? local
      const reference = containerPath.exec(path)?.[1]
      const nodeId = reference === undefined ? undefined : nodeOf(backend, reference)
      if (nodeId === undefined || (await isKnown(local, reference ?? ''))) return local
      return agentOf(nodeId)
    },
    agentOf,
    noteExec: (id, engine) => {
      if (engine === local) return
      keep(execs, execsMax)
      execs.set(id, engine)
    },
  }
}

/** Forgets the oldest, so that there is room for one more. */
function keep(map: Map<string, unknown>, countMax: number): void {
  for (const key of map.keys()) {
    if (map.size < countMax) return
    map.delete(key)
  }
}

/** The other node whose task has this container; undefined if none has, or this is no manager. */
function nodeOf(backend: ControlApi, reference: string): NodeId | undefined {
  const { isManager, state, nodeId } = backend.state()
  if (!isManager || state !== 'active') return undefined
  const { view } = backend.stale()
  const task = taskOfContainer(view, reference)
  return task?.nodeId === nodeId ? undefined : task?.nodeId
}

/** Tools ask for one container after the other: they must not wait for each of a dead node. */
function checkNode(backend: ControlApi, nodeId: NodeId): void {
  const node = backend.stale().view.get('node', nodeId)
  if (node === undefined || node.status.state === 'ready') return
  const name = node.description?.hostname ?? nodeId
  throw new CodedError(
    'unavailable',
    `node ${name} is ${node.status.state}: nothing on it can be asked for`,
  )
}

/**
 * The task whose container this is: by its name, its id, or the start of its id if that fits one only.
 * Names are the managers' own; an id is a node's word, and one that two nodes have given leads to
 * neither: throws conflict.
 */
export function taskOfContainer(view: View, reference: string): Task | undefined {
  const similar: Task[] = []
  for (const task of view.all('task')) {
    const id = task.status.container?.id
    if (id === undefined) continue
    if (taskName(task) === reference) return task
    if (id.startsWith(reference)) similar.push(task)
  }
  const exact = similar.filter(({ status }) => status.container?.id === reference)
  if (exact.length > 1) {
    const names = exact.map(taskName).join(' and ')
    throw new CodedError('conflict', `container ${reference} is said to be of ${names}: name one`)
  }
  return exact[0] ?? (similar.length === 1 ? similar[0] : undefined)
}

/** What this node's engine has is its own, whatever else is called so. */
async function isKnown(engine: EngineProxy, reference: string): Promise<boolean> {
  if (engine.socketPath === undefined) return false
  const path = `/containers/${encodeURIComponent(reference)}/json`
  const answer = await engine.json({}, { path }).catch(() => undefined)
  return answer?.status === 200
}
