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

export interface Verdict {
  /** A description of what the action would do. */
  readonly effect: string
  /** True if the web UI shows the command without a Run button. */
  readonly isRefused?: true
  readonly undo?: Action | undefined
}

const leftToYou = 'So this page leaves it to you:'

export function judge(action: Action, statuses: Statuses): Verdict {
  if ('node' in action) {
    const node = findNode(statuses, action.node)
    if (node === undefined) return refuse(`There is no node ${action.node} any more.`)
    if (action.type === 'drain') return judgeDrain(node, statuses)
    const undo =
      node.row.Availability === 'drain' ? ({ ...action, type: 'drain' } as const) : undefined
    return { effect: 'New tasks may come here again.', undo }
  }
  const service = findService(statuses, action.service)
  if (service === undefined) return refuse(`There is no service ${action.service} any more.`)
  if (action.type === 'scale') return judgeScale(service, action.replicas)
  return action.type === 'restart' ? judgeRestart(service) : judgeRollback(service)
}

function refuse(effect: string): Verdict {
  return { effect, isRefused: true }
}

function judgeScale({ row }: ServiceStatus, replicas: number): Verdict {
  const more = replicas - row.Desired
  if (more === 0) return refuse(`${row.Name} has ${formatCount(replicas, 'task')} already.`)
  const loss = lossByScaling(row, replicas)
  if (loss !== undefined) return loss
  const undo = { type: 'scale', service: row.Name, replicas: row.Desired } as const
  if (more === 1) return { effect: 'One more task starts where the fewest are.', undo }
  if (more > 1) return { effect: `${more} more tasks start where the fewest are.`, undo }
  if (more === -1) return { effect: 'One task ends when its connections have ended.', undo }
  return { effect: `${-more} tasks end when their connections have ended.`, undo }
}

function lossByScaling(row: ServiceStatus['row'], replicas: number): Verdict | undefined {
  if (replicas >= row.Desired) return undefined
  if (replicas === 0) {
    return refuse(`The last task would end, and ${row.Name} with it. ${leftToYou} type the line.`)
  }
  if (row.HasVolume !== true) return undefined
  return refuse(
    `A task that ends leaves its volume behind. ${leftToYou} see to the data first, then type the line.`,
  )
}

function judgeRestart({ row }: ServiceStatus): Verdict {
  if (row.Mode.endsWith('-job')) return { effect: 'The job runs again, with all of its tasks.' }
  if (row.Desired === 1)
    return { effect: 'It may be away for the seconds between the old task and the new one.' }
  return { effect: 'New tasks take the place of the old ones, as in an update.' }
}

function judgeRollback({ row }: ServiceStatus): Verdict {
  if (row.PreviousImage === undefined) return refuse(`${row.Name} has nothing to go back to.`)
  const loss = lossByScaling(row, row.PreviousReplicas ?? row.Desired)
  if (loss !== undefined) return loss
  const goal =
    row.PreviousImage === row.Image
      ? 'the settings and the number of tasks before the last change, with the same image'
      : row.PreviousImage
  return { effect: `Back to ${goal}.`, undo: { type: 'rollback', service: row.Name } }
}

function judgeDrain(node: NodeStatus, { nodes }: Statuses): Verdict {
  const alive = node.tasks.filter(({ row }) => row.State !== 'complete' && row.State !== 'shutdown')
  // Tasks of global services (slot 0) do not move, because every node has its own task and its own
  // volumes.
  const moving = alive.filter(({ row }) => row.Slot !== 0)
  const held = moving.find(({ service }) => service.HasVolume)
  if (held !== undefined) {
    return refuse(
      `${held.name} has its volume here and would not run until this node is used again. ${leftToYou} move the data first, then type the line.`,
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
      `No other node takes ${last.name}: the last task of its service would end. ${leftToYou} type the line.`,
    )
  }
  const moves =
    moving.length === 1
      ? '1 task moves to another node, if one may take it.'
      : `${moving.length} tasks move to other nodes, where these may take them.`
  return {
    effect: `${moving.length === 0 ? 'No task has to move.' : moves} While a node is drained, nobody is told that it is down.`,
    undo:
      node.row.Availability === 'active' ? { type: 'activate', node: node.reference } : undefined,
  }
}
