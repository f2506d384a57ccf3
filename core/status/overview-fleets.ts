// Builds the overview's rows for fleets. The state of a node is part of that node's row, so a change on one
// node sends only that row and the summary.

import type { NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { isFleet } from '../control/node-states.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { View } from '../store/view.ts'
import { formatFleet } from './fleet-json.ts'
import type { FleetRow, MembershipRow } from './overview.ts'

export interface FleetRows {
  readonly fleets: readonly FleetRow[]
  readonly memberships: ReadonlyMap<NodeId, readonly MembershipRow[]>
}

export function fleetRows(view: View, nowMs: number): FleetRows {
  const stacks = [...Map.groupBy(view.all('service'), ({ spec }) => spec.labels[namespaceLabel])]
    .flatMap(([stack, services]) => (stack && isFleet(services) ? stack : []))
    .sort()
  const memberships = new Map<NodeId, readonly MembershipRow[]>()
  const fleets = stacks.map((Stack) => {
    const { Nodes, ...fleet } = formatFleet(view, Stack, nowMs)
    for (const { ID, State, Revision, Message } of Nodes) {
      const row = {
        Stack,
        State,
        ...(Revision > 0 && { Revision }),
        ...(Message && { Message: sanitizeText(Message, 2 * limits.reasonCharactersMax) }),
      }
      memberships.set(ID, [...(memberships.get(ID) ?? []), row])
    }
    return fleet
  })
  return { fleets, memberships }
}
