// Reports nodes that can reach a manager but cannot authenticate with it, for example after an old
// backup was restored.

import { quote } from '../base/schema.ts'
import { nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'

/** The advice for a node that does not share trust with the managers. */
export const readmitAdvice =
  'run "agent token worker -q" on a manager, and then run "agent join --readmit TOKEN" on this node, which keeps its node ID, containers, volumes and images'

export function findTrustConditions(
  view: View,
  { untrustedNodes = [] }: StatusContext,
): readonly FoundCondition[] {
  return untrustedNodes.flatMap(({ id, sinceMs, remark }): readonly FoundCondition[] => {
    const node = view.get('node', id)
    if (node?.status.state === 'ready') return []
    const name = node === undefined ? `node ${id}` : nodeName(node)
    const why =
      node === undefined
        ? 'it joined after the restored backup was made'
        : 'its keys do not match the keys that the managers have'
    const stranger =
      node === undefined
        ? ' If you removed the node on purpose, "agent ca --rotate" revokes it.'
        : ''
    const claim = remark
      ? `It claims the host name and labels ${quote(remark)}, which Skep cannot verify. `
      : ''
    const remedy =
      node === undefined && remark !== undefined
        ? {
            help: `${claim}It keeps its ID, volumes and images, and the containers of its fleets.${stranger} To re-admit it, add each of its labels to this command as --label KEY=VALUE:`,
            command: `agent node readmit ${id}`,
          }
        : {
            help: `To re-admit the node, run "agent join --readmit TOKEN" on it. The node keeps its ID, ${node === undefined ? '' : 'containers, '}volumes and images.${stranger} To print the token, run:`,
            command: 'agent token worker -q',
          }
    return [
      {
        // The ID is that of a node that is down, so that its waiting tasks are listed here.
        id: `node:${id}`,
        kind: 'node',
        subject: name,
        ...(node === undefined ? {} : { nodeId: id }),
        title: `${name} must be re-admitted`,
        message: `${name} cannot connect because trust is missing: ${why}.`,
        sinceMs,
        isUrgent: true,
        follows: [],
        ...remedy,
      },
    ]
  })
}
