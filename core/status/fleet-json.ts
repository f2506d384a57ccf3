// Summarizes a fleet in one line, and lists the nodes behind each of its numbers.

import { nodeRevisionsOf } from '../control/node-revisions.ts'
import type { FleetNode } from '../control/node-states.ts'
import { nodeStates, nodeStatesOf } from '../control/node-states.ts'
import { nodeName } from '../object/node.ts'
import { historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { formatCount } from './wording.ts'

export interface FleetNodeJson {
  readonly ID: string
  readonly Name: string
  readonly State: FleetNode['state']
  /** The revision that the node runs, or ran when it was last seen. It is 0 if there is none, or if it is unknown. */
  readonly Revision: number
  /** Says why the node has failed or waits, and whether it has fallen back. */
  readonly Message: string
  /** The task that has failed or waits, if any. */
  readonly TaskID: string
}

export interface FleetJson {
  readonly Stack: string
  /** The current revision, or 0 if the stack has no history. */
  readonly Revision: number
  /** `Base` is the revision that the held nodes keep. */
  readonly Pilot?: { readonly Constraints: readonly string[]; readonly Base: number }
  /** A line such as "revision 8 on 91 nodes, 6 offline, 2 held, 1 failed". */
  readonly Summary: string
  readonly Counts: Readonly<Partial<Record<FleetNode['state'], number>>>
  /** The nodes by name. */
  readonly Nodes: readonly FleetNodeJson[]
}

const mentionedStates = ['updating', 'offline', 'inactive', 'held', 'waiting', 'failed'] as const

export function formatFleet(view: View, stack: string, nowMs: number): FleetJson {
  const { current = 0, pilot } = historyOf(view, stack) ?? {}
  const nodes = nodeStatesOf(view, stack, nowMs)
  const revisions = nodeRevisionsOf(view, stack)
  const groups = Map.groupBy(nodes, ({ state }) => state)
  const countOf = (state: FleetNode['state']): number => groups.get(state)?.length ?? 0
  return {
    Stack: stack,
    Revision: current,
    ...(pilot && { Pilot: { Constraints: pilot.constraints, Base: pilot.base } }),
    Summary: [
      `${pilot ? 'pilot ' : ''}${current === 0 ? 'running' : `revision ${current}`} on ${formatCount(countOf('current'), 'node')}`,
      ...mentionedStates.flatMap((state) =>
        groups.has(state) ? `${countOf(state)} ${state}` : [],
      ),
    ].join(', '),
    Counts: Object.fromEntries(nodeStates.map((state) => [state, countOf(state)])),
    Nodes: nodes
      .map((each) => formatNode(each, revisions.get(each.node)))
      .sort((a, b) => (a.Name < b.Name ? -1 : 1)),
  }
}

function formatNode(
  { node, state, reason = '', task, fallback }: FleetNode,
  revision = 0,
): FleetNodeJson {
  const outcome =
    fallback?.type === 'blocked'
      ? `; the node does not fall back, because ${fallback.reason}`
      : fallback && '; the node has fallen back to its last good version'
  return {
    ID: node.id,
    Name: nodeName(node),
    State: state,
    Revision: revision,
    Message: `${reason}${outcome ?? ''}`,
    TaskID: task?.id ?? '',
  }
}
