// Describes the tasks whose variables or secrets no longer match the labels of their node, for
// `node update` and `status`. Skep replaces no task for a variable, because editing a label must not cause an outage.

import { quote } from '../base/schema.ts'
import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { type Node, nodeName } from '../object/node.ts'
import { type OutdatedVariable, outdatedVariables } from '../object/node-env.ts'
import { mayBeRunning, type Task, taskName } from '../object/task.ts'
import { labelObstacles, siteObstacles } from '../schedule/node-labels.ts'
import { secretObstacles } from '../schedule/node-secrets.ts'
import { restartCommand } from '../spec/service-advice.ts'
import { commandOnNode, nodeWord } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'
import { hasOutdatedSecret, successorsOf } from './node-secrets.ts'
import { slotsOf } from './slots.ts'

export interface OutdatedEnv extends Pick<Task, 'serviceId' | 'serviceName'> {
  readonly message: string
  readonly help: string
  readonly command: string
  /** The command that replaces the tasks on all nodes. */
  readonly restart: string
}

/** Returns one entry for each affected service on the node. A job gets the new values in its next run. */
export function findOutdatedEnv(view: View, node: Node): readonly OutdatedEnv[] {
  const changesOf = (task: Task): readonly string[] => [
    ...(task.nodeEnv ? outdatedVariables(task, node.spec.labels).map(describe) : []),
    ...(isSecretStuck(view, task, node) ? ['an outdated secret'] : []),
  ]
  const outdated = view
    .tasksOfNode(node.id)
    .filter((task) => task.jobIteration === undefined && mayBeRunning(task))
    .filter((task) => changesOf(task).length > 0)
  return [...Map.groupBy(outdated, ({ serviceId }) => serviceId).values()].flatMap((tasks) => {
    const [first] = tasks
    if (first === undefined) return []
    const { serviceId, serviceName } = first
    const message = `Service ${serviceName} on ${nodeName(node)} still has ${changesOf(first).join(', and ')}.`
    return {
      serviceId,
      serviceName,
      message,
      restart: restartCommand(first),
      ...remedyFor(view, node, first, tasks),
    }
  })
}

/** node-secrets.ts replaces the task as soon as a successor can have the other secret, and works. */
function isSecretStuck(view: View, task: Task, node: Node): boolean {
  if (!hasOutdatedSecret(view, task, node)) return false
  return siteObstacles(view, task.serviceLabels, node).length > 0 || hasFailedSuccessor(view, task)
}

function hasFailedSuccessor(view: View, task: Task): boolean {
  const slots = slotsOf(view.tasksOfService(task.serviceId))
  const slot = slots.find(({ tasks }) => tasks.includes(task))
  return (slot ? successorsOf(slot, task) : []).some(
    ({ status: { state } }) => state === 'failed' || state === 'rejected',
  )
}

const shownCharactersMax = 60

function describe({ name, value, label, current }: OutdatedVariable): string {
  const shown = (text: string): string =>
    quote(text.length > shownCharactersMax ? `${text.slice(0, shownCharactersMax)}...` : text)
  const change = current === undefined ? 'was removed' : `is now ${shown(current)}`
  return `${name}=${shown(value)}, although the node label ${label} ${change}`
}

function remedyFor(
  view: View,
  node: Node,
  first: Task,
  tasks: readonly Task[],
): Pick<OutdatedEnv, 'help' | 'command'> {
  const [obstacle] = labelObstacles(first.serviceLabels, node)
  if (obstacle !== undefined) {
    return {
      help: `Its next task cannot start there without ${obstacle.requirement} (${obstacle.reason}). Run:`,
      command: `${obstacle.nodeCommand} ${nodeWord(view, node)}`,
    }
  }
  const [missing] = secretObstacles(view, first.serviceLabels, node)
  if (missing !== undefined) {
    return {
      help: `Its next task cannot start there without ${missing.requirement}: ${missing.remedy}. To list the secrets, run:`,
      command: 'agent secret ls',
    }
  }
  if (isSecretStuck(view, first, node)) {
    return {
      help: 'The tasks with the new value fail. To see why, run:',
      command: `agent service ps ${first.serviceName}`,
    }
  }
  const lead = hasOutdatedSecret(view, first, node)
    ? 'Its secret has changed too, so Skep replaces its tasks there, unless an update window or a pause delays that. In that case, to'
    : 'To'
  const help = `${lead} replace its tasks on that node only, run${node.status.state === 'down' ? ' this after the node has returned' : ''}:`
  const stack = first.serviceLabels[namespaceLabel]
  if (stack !== undefined) {
    const command = `agent stack restart --node ${nodeWord(view, node)} -p ${shellWord(stack)} ${first.serviceName}`
    return { help, command }
  }
  // A stopped container of such a service would not be replaced.
  if (first.spec.restart?.condition === 'none') {
    return {
      help: 'To replace its tasks on all nodes, run:',
      command: restartCommand(first),
    }
  }
  const stop = `agent container stop ${tasks.map(taskName).join(' ')}`
  return { help, command: commandOnNode(view, node, stop) }
}
