// Lists the shell commands with which the user completes an import.

import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import { usedObjects } from './objects.ts'
import type { Snapshot } from './snapshot.ts'

/** `docker` is the command that reaches the Swarm. */
export function nextSteps(
  specs: readonly ServiceSpec[],
  swarm: Snapshot,
  docker: string,
): readonly string[] {
  const owners = new Map(
    (['network', 'config', 'secret'] as const).flatMap((kind) =>
      swarm[`${kind}s`].map(({ spec }) => [`${kind} ${spec.name}`, spec.labels[namespaceLabel]]),
    ),
  )
  // `docker stack rm` fails while a service outside the stack uses one of the stack's objects.
  const first = specs.filter((spec) => {
    const stack = spec.labels[namespaceLabel]
    return !stack || usedObjects(spec).some((each) => (owners.get(each) ?? stack) !== stack)
  })
  const stacks = [...new Set(specs.flatMap(({ labels }) => labels[namespaceLabel] || []))]
  return [
    ...(first.length > 0
      ? [`${docker} service rm ${first.map(({ name }) => name).join(' ')}`]
      : []),
    ...(stacks.length > 0 ? [`${docker} stack rm ${stacks.map(shellWord).join(' ')}`] : []),
    'agent status',
  ]
}
