// Words the advice to restart or change a service. The service of a stack gets the stack's commands,
// because the next deployment would undo a change that was made with `service update`.

import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isOneOff } from '../object/one-off.ts'
import { isJob, type ServiceSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'

type Advised = ServiceSpec | Task

/** Returns the stack whose commands act on the service. */
export function owningStack(of: Advised): string | undefined {
  const labels = 'mode' in of ? of.labels : of.serviceLabels
  return isOneOff(labels) ? undefined : labels[namespaceLabel]
}

function nameOf(of: Advised): string {
  return 'mode' in of ? of.name : of.serviceName
}

/** Returns the command that replaces all tasks of the service. `stack restart` skips jobs. */
export function restartCommand(of: Advised): string {
  const stack = owningStack(of)
  return stack === undefined || ('mode' in of ? isJob(of.mode) : of.jobIteration !== undefined)
    ? `agent service update --force ${nameOf(of)}`
    : `agent stack restart -p ${shellWord(stack)} ${nameOf(of)}`
}

export function rollbackCommand(of: Advised): string {
  const stack = owningStack(of)
  return stack === undefined
    ? `agent service rollback ${nameOf(of)}`
    : `agent stack rollback ${shellWord(stack)}`
}

export function stopCommand(of: Advised): string {
  const stack = owningStack(of)
  return stack === undefined
    ? `agent service scale ${nameOf(of)}=0`
    : `agent stack stop -p ${shellWord(stack)} ${nameOf(of)}`
}

/** Returns a clause that advises the `flags` of `service update`, or the `edit` of a Compose file. */
export function changeAdvice(
  of: Advised,
  { flags, edit }: { readonly flags: string; readonly edit: string },
): string {
  return owningStack(of) === undefined
    ? `run "agent service update ${flags} ${nameOf(of)}"`
    : `${edit} in the Compose file of ${nameOf(of)} and run "agent stack deploy"`
}
