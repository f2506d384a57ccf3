// Computes the DNS name that a task's hostname gives it on its overlay networks.

import { hasCode } from '../base/error.ts'
import type { Node } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import { expandHostname, type TemplateHost } from '../template/expand.ts'
import type { OverlayEndpoint } from './overlay.ts'

const blankHost: TemplateHost = { hostname: '', platform: { architecture: '', os: '' } }

/**
 * Returns the task's hostname with its templates expanded. A node chooses its own description, so
 * a hostname that depends on the description is marked, and the node may not add labels to it.
 * Otherwise a node could take over any name, including names on the internet.
 */
export function hostnameOf(
  task: Task,
  node: Node,
): Pick<OverlayEndpoint, 'hostname' | 'isNamedByNode'> {
  const hostname = expanded(task, node.description ?? blankHost)
  if (hostname === '') return {}
  const fixed = expanded(task, blankHost)
  if (hostname === fixed) return { hostname }
  return hostname.split('.').length > fixed.split('.').length
    ? {}
    : { hostname, isNamedByNode: true }
}

/** Returns '' for a template that fails. The task's node reports that error. */
function expanded(task: Task, host: TemplateHost): string {
  try {
    return expandHostname(task, host).replace(/\.$/, '')
  } catch (error) {
    if (hasCode(error, 'invalid-argument')) return ''
    throw error
  }
}
