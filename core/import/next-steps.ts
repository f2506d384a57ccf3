// Lists the shell commands with which the user completes an import.

import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { ServiceSpec } from '../object/service.ts'

/** `docker` is the command that reaches the Swarm. */
export function nextSteps(specs: readonly ServiceSpec[], docker: string): readonly string[] {
  const names = (all: readonly ServiceSpec[]): string => all.map(({ name }) => name).join(' ')
  const groups = [...Map.groupBy(specs, ({ labels }) => labels[namespaceLabel])]
  const stacks = groups.flatMap(([stack]) => (stack === undefined ? [] : shellWord(stack)))
  const separate = groups.flatMap(([stack, all]) => (stack === undefined ? all : []))
  return [
    ...(stacks.length > 0 ? [`${docker} stack rm ${stacks.join(' ')}`] : []),
    ...(separate.length > 0 ? [`${docker} service rm ${names(separate)}`] : []),
    'agent status',
  ]
}
