// Finds the secrets that the labels of a node select for a task (core/object/node-secrets.ts).

import { lookUp } from '../base/look-up.ts'
import { sanitizeText } from '../base/text.ts'
import type { Labels } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Node } from '../object/node.ts'
import { nodeFilesOf } from '../object/node-secrets.ts'
import type { Secret } from '../object/secret.ts'
import { belongsTo } from '../object/stack.ts'
import { secretName } from '../object/stack-names.ts'
import type { Task } from '../object/task.ts'
import { currentSecret } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import type { Obstacle } from './obstacle.ts'

interface NodeSecret {
  readonly fileName: string
  /** The name of the secret in a Compose file. */
  readonly key: string
  /** The node label that selects the secret. */
  readonly label: string
  /** The newest version. A stack's service gets only a secret of that stack. */
  readonly secret: Secret | undefined
}

/** Omits the files whose label the node lacks, which `labelObstacles` reports. */
export function findNodeSecrets(view: View, labels: Labels, node: Node): readonly NodeSecret[] {
  const stack = labels[namespaceLabel]
  return nodeFilesOf(labels).flatMap(({ name: fileName, label }) => {
    const site = lookUp(node.spec.labels, label)
    if (site === undefined) return []
    const key = `${fileName}.${site}`
    const found = currentSecret(view, stack === undefined ? key : secretName(stack, key))
    const isOwn = found !== undefined && (stack === undefined || belongsTo(found.spec, stack))
    return { fileName, key, label, secret: isOwn ? found : undefined }
  })
}

export function secretObstacles(view: View, labels: Labels, node: Node): readonly Obstacle[] {
  return findNodeSecrets(view, labels, node)
    .filter(({ secret }) => secret === undefined)
    .map(({ key, label }) => ({
      type: 'label',
      isCertain: true,
      requirement: `the secret ${sanitizeText(key, 100)}`,
      key: 'labels',
      reason: `the secret that its label ${sanitizeText(label, 100)} selects does not exist`,
      remedy:
        labels[namespaceLabel] === undefined
          ? 'create it with "agent secret create", or correct that label'
          : 'add it to the secrets of the Compose file and deploy the stack, or correct that label',
    }))
}

/** Returns the task with the secrets that it gets on this node. An ordinary secret with the same file lends its owner and mode. */
export function withNodeSecrets(view: View, node: Node, task: Task): Task {
  const nodeSecrets = findNodeSecrets(view, task.serviceLabels, node).flatMap(
    ({ fileName: name, secret }) => {
      if (secret === undefined) return []
      const ordinary = task.spec.container.secrets?.find(({ file }) =>
        [name, `/run/secrets/${name}`].includes(file?.name ?? ''),
      )
      const file = ordinary?.file ?? { name, uid: '0', gid: '0', mode: 0o444 }
      return { secretId: secret.id, secretName: secret.spec.name, file }
    },
  )
  return nodeSecrets.length === 0 ? task : { ...task, nodeSecrets }
}
