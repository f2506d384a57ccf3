// Restarts a service on one node, for `stack restart --node`. The node keeps its version, also while it is
// held or has fallen back, and takes its present labels.

import { present } from '../base/assert.ts'
import { CodedError } from '../base/error.ts'
import { replaceableTaskOf, restartInPlace } from '../control/node-restart.ts'
import { findOutdatedEnv } from '../control/outdated-env.ts'
import { slotsOf } from '../control/slots.ts'
import { isFrozenOn, serviceOn } from '../control/version/node-version.ts'
import { nodeName } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import type { Draft } from '../store/draft.ts'
import { findNode, findService } from '../store/query.ts'
import type { Command, CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'

/** Throws `not-found` or `failed-precondition`. A slot that has no task on the node is left alone. */
export function restartOnNode(
  draft: Draft,
  { id, nodeId, slot: number }: Extract<Command, { type: 'service.restart' }>,
  { random }: CommandContext,
): CommandAnswer {
  const [stored, node] = [findService(draft, id), findNode(draft, nodeId)]
  const refuse = (why: string): never => {
    const text = `${stored.spec.name} cannot be restarted on ${nodeName(node)}, because ${why}`
    throw new CodedError('failed-precondition', text)
  }
  if (stored.job !== undefined) refuse('it is a job')
  if (node.status.state !== 'ready') refuse('that node is down: try again when it has returned')
  if (isFrozenOn(stored, node.id))
    refuse('that node keeps its own tasks since the restore of the cluster state: deploy the stack')
  const service = serviceOn(draft, stored, node.id)
  // The controllers run after this command, and set their own timers.
  const pass = { draft, random, wake: () => undefined, isHeard: () => true, leadingSinceMs: 0 }
  for (const slot of slotsOf(draft.tasksOfService(stored.id))) {
    if (slot.number !== number) continue
    if (slot.active.length > 1 && slot.active.some((task) => task.nodeId === node.id))
      refuse('its task there is being replaced already: wait until that has ended')
    const task = replaceableTaskOf(service, slot)
    if (task?.nodeId !== node.id) continue
    if (restartInPlace(pass, service, task, node)) continue
    const outdated = findOutdatedEnv(draft, node).find(({ serviceId }) => serviceId === stored.id)
    refuse(
      `a new task would not fit there${outdated ? `. ${outdated.help} ${outdated.command}` : ''}`,
    )
  }
  // The access check allows changes to tasks only together with their service.
  draft.put<Service>(present(draft.get('service', stored.id), 'the service'))
  return { id: stored.id, warnings: [] }
}
