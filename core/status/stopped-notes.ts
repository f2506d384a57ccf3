// Notes the services that `stack stop` has stopped. They are not problems, but they stay stopped after a reboot,
// and an operator who looks for the cause of an outage starts with `agent status`.

import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isLasting, isStopped, isStoppedStack, startCommand } from '../spec/stopped.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'

export function findStoppedNotes(view: View, context: StatusContext): readonly FoundCondition[] {
  // A worker knows only parts of the specs.
  if (context.alone !== undefined) return []
  const lasting = view.all('service').filter(({ spec }) => isLasting(spec))
  const note = (kind: 'stack' | 'service', name: string, command: string): FoundCondition => ({
    id: `stopped:${kind}:${name}`,
    kind,
    subject: name,
    title: `${name} is stopped`,
    message: `${kind === 'stack' ? 'Stack' : 'Service'} ${name} is stopped`,
    help: 'To start it, run:',
    command,
    sinceMs: context.nowMs,
    isUrgent: false,
    isNote: true,
    follows: [],
  })
  return [...Map.groupBy(lasting, ({ spec }) => spec.labels[namespaceLabel])].flatMap(
    ([stack, services]) => {
      const stopped = services.filter(({ spec }) => isStopped(spec))
      return stack !== undefined && isStoppedStack(services.map(({ spec }) => spec))
        ? note('stack', stack, `agent stack start ${shellWord(stack)}`)
        : stopped.map(({ id, spec }) => ({
            ...note('service', spec.name, startCommand(spec)),
            serviceId: id,
          }))
    },
  )
}
