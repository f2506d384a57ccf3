// Determines the effect of each action, whether it is too risky to run from the web UI, and how to
// undo it. The result is recomputed from the latest overview while the user previews the command.

import { formatCount } from '../../core/status/wording.ts'
import type { Action } from './protocol.ts'
import {
  findNode,
  findService,
  type NodeStatus,
  type ServiceStatus,
  type Statuses,
} from './status.ts'

export interface Assessment {
  /** A description of what the action would do. */
  readonly effect: string
  /** True if the web UI shows the command without a Run button. */
  readonly isRefused?: true
  readonly undo?: Action | undefined
}

const useTerminal = 'run this command in a terminal.'

export function assessAction(action: Action, statuses: Statuses): Assessment {
  if ('node' in action) {
    const node = findNode(statuses, action.node)
    if (node === undefined) return refuse(`Node ${action.node} no longer exists.`)
    if (action.type === 'drain') return judgeDrain(node, statuses)
    const undo =
      node.row.Availability === 'drain' ? ({ ...action, type: 'drain' } as const) : undefined
    return { effect: 'New tasks can be scheduled on this node again.', undo }
  }
  const service = findService(statuses, action.service)
  if (service === undefined) return refuse(`Service ${action.service} no longer exists.`)
  if (action.type === 'scale') return judgeScale(service, action.replicas)
  return action.type === 'restart' ? judgeRestart(service) : judgeRollback(service)
}

function refuse(effect: string): Assessment {
  return { effect, isRefused: true }
}

function judgeScale({ row }: ServiceStatus, replicas: number): Assessment {
  const more = replicas - row.Desired
  if (more === 0) return refuse(`${row.Name} already has ${formatCount(replicas, 'task')}.`)
  if (more > 0 && replicas > 1 && row.ContestedVolume !== undefined)
    return refuseWriter(row.ContestedVolume)
  const loss = lossByScaling(row, replicas)
  if (loss !== undefined) return loss
  const isFinal = more < 0 && row.ContestedVolume !== undefined
  const undo = isFinal
    ? undefined
    : ({ type: 'scale', service: row.Name, replicas: row.Desired } as const)
  if (more > 0) {
    const start = more === 1 ? 'One more task starts' : `${more} more tasks start`
    const place = row.HasVolume
      ? '. A task whose volume already exists runs on the node with that volume'
      : ` on the ${more === 1 ? 'node' : 'nodes'} with the fewest tasks`
    return { effect: `${start}${place}.`, undo }
  }
  if (more === -1) return { effect: 'One task stops after its connections have closed.', undo }
  return { effect: `${-more} tasks stop after their connections have closed.`, undo }
}

function refuseWriter(volume: string): Assessment {
  return refuse(
    `Several tasks would write to ${volume}, and two writers can corrupt a database. If the program can share its files, set the service label skep.volume.shared=true first.`,
  )
}

function lossByScaling(row: ServiceStatus['row'], replicas: number): Assessment | undefined {
  if (replicas >= row.Desired) return undefined
  if (replicas === 0) {
    return refuse(
      `This stops the last task, so ${row.Name} becomes unavailable. To stop it anyway, ${useTerminal}`,
    )
  }
  if (row.HasVolume !== true || row.IsDataCommon) return undefined
  return refuse(
    `The volume of a removed task stays on its node, so the service loses access to that data. To scale down anyway, ${useTerminal}`,
  )
}

function judgeRestart({ row }: ServiceStatus): Assessment {
  if (row.Mode.endsWith('-job')) return { effect: 'All tasks of the job run again.' }
  if (row.Desired === 1)
    return {
      effect: 'The service may be unavailable for a few seconds while its only task is replaced.',
    }
  return { effect: 'All tasks are replaced in a rolling update.' }
}

function judgeRollback({ row }: ServiceStatus): Assessment {
  if (row.PreviousImage === undefined)
    return refuse(`${row.Name} has no previous version to roll back to.`)
  const contested = row.PreviousContestedVolume
  const writers = contested === row.ContestedVolume ? Math.max(1, row.Desired) : 1
  if (contested !== undefined && (row.PreviousReplicas ?? 0) > writers)
    return refuseWriter(contested)
  const loss = lossByScaling(row, row.PreviousReplicas ?? row.Desired)
  if (loss !== undefined) return loss
  const goal =
    row.PreviousImage === row.Image
      ? 'its previous settings and replica count, with the same image'
      : row.PreviousImage
  return {
    effect: `The service will be rolled back to ${goal}.`,
    undo: { type: 'rollback', service: row.Name },
  }
}

function judgeDrain(node: NodeStatus, { nodes }: Statuses): Assessment {
  const alive = node.tasks.filter(({ row }) => row.State !== 'complete' && row.State !== 'shutdown')
  // Tasks of global services (slot 0) do not move, because every node has its own task and its own
  // volumes.
  const moving = alive.filter(({ row }) => row.Slot !== 0)
  const held = moving.find(({ service }) => service.HasVolume)
  if (held !== undefined) {
    return refuse(
      `Draining this node stops ${held.name}, because its volume is stored here. The task moves only if its volume has a copy on another node. To drain the node anyway, ${useTerminal}`,
    )
  }
  const hasOther = [...nodes.values()].some(
    ({ row }) => row !== node.row && row.State === 'ready' && row.Availability === 'active',
  )
  const last = hasOther
    ? alive.find(({ row, service }) => row.Slot === 0 && service.Desired === 1)
    : alive[0]
  if (last !== undefined) {
    return refuse(
      `Draining this node stops ${last.name} and makes its service unavailable, because no other node can take over. To drain the node anyway, ${useTerminal}`,
    )
  }
  const moves =
    moving.length === 1
      ? '1 task moves to another node, if a suitable node is available.'
      : `${moving.length} tasks move to other nodes, if suitable nodes are available.`
  return {
    effect: `${moving.length === 0 ? 'No tasks need to move.' : moves} No alert is sent if a drained node goes down.`,
    undo:
      node.row.Availability === 'active' ? { type: 'activate', node: node.reference } : undefined,
  }
}
