// Finds the reason why the queried agent is not participating in its cluster. Only that agent can
// know the reason.

import { unreachable } from '../base/assert.ts'
import { nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition, Isolation, StatusContext } from './condition.ts'
import { formatClock } from './wording.ts'

export function findAgentConditions(
  view: View,
  circumstances: StatusContext,
): readonly FoundCondition[] {
  const { alone } = circumstances
  const [node] = view.all('node')
  if (alone === undefined || alone.type === 'worker' || node === undefined) return []
  const subject = nodeName(node)
  const { title, rest = '', ...remedy } = wordsOf(alone, circumstances)
  return [
    {
      id: `agent:${alone.type}`,
      kind: 'agent',
      subject,
      nodeId: node.id,
      title: `${subject} ${title}`,
      message: `${subject} ${title}${rest}`,
      sinceMs: alone.sinceMs,
      isUrgent: true,
      follows: [],
      ...remedy,
    },
  ]
}

function wordsOf(
  alone: Exclude<Isolation, { readonly type: 'worker' }>,
  circumstances: StatusContext,
): Pick<FoundCondition, 'title' | 'help' | 'command'> & { readonly rest?: string } {
  switch (alone.type) {
    case 'cut-off':
      return {
        title: 'cannot reach a leader',
        rest: ` (disconnected since ${formatClock(alone.sinceMs, circumstances)}). It keeps its tasks running until it reconnects.`,
        help: formatChoices([
          `It retries these managers automatically: ${alone.addresses.join(', ')}. It also searches its local network for them.`,
          'If they have moved to another network, run "agent reconnect ADDRESS" on this node with the new address of a manager.',
        ]),
      }
    case 'locked':
      return {
        title: 'is locked',
        rest: ' and cannot act as a manager until you enter the unlock key.',
        command: 'agent unlock',
      }
    case 'failed':
      return { title: 'cannot participate in its cluster', rest: `: ${alone.reason}` }
    case 'joining':
      return {
        title: 'is trying to join a cluster',
        rest: alone.reason === '' ? '.' : `. The last attempt failed: ${alone.reason}`,
        help: formatChoices([
          'The agent tries again at least once a minute.',
          'To use another token, replace the token file if there is one, or run "agent join --defer TOKEN".',
          'To stop trying, run "agent leave".',
        ]),
      }
    case 'outside':
      return {
        title: 'is not part of a cluster',
        help: 'Run "agent init" to create a cluster, or "agent join TOKEN" to join one.',
      }
    default:
      return unreachable(alone)
  }
}
