// The service label `skep.node-secret=FILE=LABEL,...` gives each task the ordinary secret `FILE.VALUE`, where
// VALUE is that of its node's label. The leader stores its choice in the task when it assigns the task, and adds it
// to the spec that the node receives. The service's spec names no value, so a changed value concerns one site.

import type { Labels } from './meta.ts'
import { type NodeVariable, parseVariables } from './node-env.ts'
import type { Task } from './task.ts'

export const nodeSecretLabel = 'skep.node-secret'

/** Returns the files that a service's labels request, sorted by name. */
export function nodeFilesOf(labels: Labels): readonly NodeVariable[] {
  return parseVariables(labels[nodeSecretLabel])
}

/** Reports whether `name`, after the prefix of its stack, is that of a site's value for one of the files. */
export function isNodeSecretName(labels: Labels, name: string, prefix = ''): boolean {
  return nodeFilesOf(labels).some((file) => name.startsWith(`${prefix}${file.name}.`))
}

/** Returns the task with its node's secrets in its spec. Each replaces an ordinary secret with the same file. */
export function withNodeSecretsInSpec(stored: Task): Task {
  if (stored.nodeSecrets === undefined) return stored
  const { nodeSecrets, ...task } = stored
  const { container } = task.spec
  const others = (container.secrets ?? []).filter(
    ({ file }) => !nodeSecrets.some((own) => own.file?.name === file?.name),
  )
  const secrets = [...others, ...nodeSecrets]
  return { ...task, spec: { ...task.spec, container: { ...container, secrets } } }
}
