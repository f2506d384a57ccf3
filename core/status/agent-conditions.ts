// Finds the reason why the queried agent is not participating in its cluster. Only that agent can
// know the reason.

import { unreachable } from '../base/assert.ts'
import { nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'
import type { Alone, Circumstances, Found } from './condition.ts'
import { formatClock } from './wording.ts'

export function findAgentConditions(view: View, circumstances: Circumstances): readonly Found[] {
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
  alone: Exclude<Alone, { readonly type: 'worker' }>,
  circumstances: Circumstances,
): Pick<Found, 'title' | 'help' | 'command'> & { readonly rest?: string } {
  switch (alone.type) {
    case 'cut-off':
      return {
        title: 'reaches no manager that leads',
        rest: ` since ${formatClock(alone.sinceMs, circumstances)}: it keeps its tasks running by itself`,
        help: `It goes on trying ${alone.addresses.join(', ')}.`,
      }
    case 'locked':
      return { title: 'is locked', rest: ': it does not manage', command: 'agent unlock' }
    case 'failed':
      return { title: 'takes no part in its cluster', rest: `: ${alone.reason}` }
    case 'outside':
      return {
        title: 'is in no cluster',
        help: '"agent init" starts one, "agent join TOKEN" joins one.',
      }
    default:
      return unreachable(alone)
  }
}
