// Checks that a node has the labels from which a task takes environment variables, and the secrets that they select.

import { lookUp } from '../base/look-up.ts'
import type { Labels } from '../object/meta.ts'
import type { Node } from '../object/node.ts'
import { nodeEnvLimits, nodeVariablesOf } from '../object/node-env.ts'
import { nodeFilesOf } from '../object/node-secrets.ts'
import type { View } from '../store/view.ts'
import { secretObstacles } from './node-secrets.ts'
import type { Obstacle } from './obstacle.ts'

/** Returns everything that an administrator must still provide for the node. */
export function siteObstacles(view: View, serviceLabels: Labels, node: Node): readonly Obstacle[] {
  return [...labelObstacles(serviceLabels, node), ...secretObstacles(view, serviceLabels, node)]
}

/** Returns one obstacle for all the labels that are missing or unusable, because one command sets them. */
export function labelObstacles(serviceLabels: Labels, { spec }: Node): readonly Obstacle[] {
  const faults = new Map<string, string>()
  for (const { label } of [...nodeVariablesOf(serviceLabels), ...nodeFilesOf(serviceLabels)]) {
    const fault = valueFault(lookUp(spec.labels, label))
    if (fault !== undefined) faults.set(label, fault)
  }
  if (faults.size === 0) return []
  const labels = [...faults.keys()]
  return [
    {
      type: 'label',
      isCertain: true,
      requirement: `the node label${labels.length === 1 ? '' : 's'} ${labels.join(', ')}`,
      key: 'labels',
      reason: [...new Set(faults.values())].join(', or '),
      remedy: 'run',
      nodeCommand: `agent node update ${labels.map((label) => `--label-add ${label}=VALUE`).join(' ')}`,
    },
  ]
}

function valueFault(value: string | undefined): string | undefined {
  const { valueCharactersMax } = nodeEnvLimits
  if (value === undefined) return 'not set'
  if (value.length > valueCharactersMax)
    return `the value has ${value.length} characters, but the limit is ${valueCharactersMax}`
  return value.includes('\0') ? 'the value contains a null character' : undefined
}
