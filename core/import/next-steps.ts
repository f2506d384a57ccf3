// Lists the shell commands with which the user completes an import.

import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import { importedLabel, startCommand } from '../spec/stopped.ts'

/** `docker` is the command that reaches the Swarm. The lines are safe to run even if one of them fails. */
export function nextSteps(specs: readonly ServiceSpec[], docker: string): readonly string[] {
  const names = (all: readonly ServiceSpec[]): string => all.map(({ name }) => name).join(' ')
  const groups = [...Map.groupBy(specs, ({ labels }) => labels[namespaceLabel])]
  const stacks = groups.flatMap(([stack]) => (stack === undefined ? [] : shellWord(stack)))
  const separate = groups.flatMap(([stack, all]) => (stack === undefined ? all : []))
  const starts = groups.flatMap(([stack, all]) => {
    const held = all.filter(({ labels }) => labels[importedLabel])
    if (stack === undefined || held.length === 0)
      return held.map(
        (spec) => `# When no node runs Swarm's ${spec.name} any longer: ${startCommand(spec)}`,
      )
    // Swarm removes a service immediately, but lists its tasks until their containers have stopped.
    return [
      `until ${docker} stack ps ${shellWord(stack)} 2>&1 | grep -qi 'nothing found'; do sleep 1; done`,
      `agent stack start -d -p ${shellWord(stack)} ${names(held)}`,
    ]
  })
  return [
    ...(stacks.length > 0 ? [`${docker} stack rm ${stacks.join(' ')}`] : []),
    ...(separate.length > 0 ? [`${docker} service rm ${names(separate)}`] : []),
    ...starts,
    'agent status',
  ]
}
