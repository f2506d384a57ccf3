// Finds the facts that `agent status` mentions although they are not problems: the checks that an
// older agent makes impossible, the updates that were rolled back automatically, the tasks without a
// route out, the ports that a firewall blocks, the limits of kernels, the nodes that an upgrade has left behind, and recent
// stalls and dropouts.

import { blockedPortsOf } from '../object/blocked-ports.ts'
import { nodeName } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import type { View } from '../store/view.ts'
import type { StatusContext } from './condition.ts'
import { fleetTrustNotes } from './fleet-trust-notes.ts'
import { floatingNotes } from './floating-status.ts'
import { kernelNotes } from './kernel-notes.ts'
import { lanNotes } from './lan-notes.ts'
import { metricsNotes } from './metrics-notes.ts'
import { pairNotes } from './node-conditions.ts'
import { outboundNotes } from './outbound-notes.ts'
import { hiddenManagerNotes } from './promotion-warnings.ts'
import { strainNotes } from './strain-notes.ts'
import { upgradeNotes } from './upgrade-conditions.ts'
import { formatNames } from './wording.ts'

export function notesOf(view: View, context: StatusContext): readonly string[] {
  const { alone, managerVerdict, leaderReport } = context
  const notes = [
    ...hiddenManagerNotes(view, context),
    ...metricsNotes(view),
    ...(alone === undefined ? fleetTrustNotes(view) : []),
    ...firewallNotes(view),
    ...kernelNotes(view),
    ...lanNotes(view),
  ]
  if (alone?.type === 'worker' && managerVerdict?.type === 'unsupported') {
    notes.push(
      'The other nodes and their tasks were not checked, because the manager of this node runs an older version. Run "agent status" on a manager.',
    )
  }
  if (leaderReport?.type === 'unsupported') {
    notes.push(
      'The leader runs an older version, so the states of nodes and tasks may be out of date for a few seconds after an election.',
    )
  }
  const names = view
    .all('service')
    .filter(wasRolledBack)
    .map(({ spec }) => spec.name)
  if (names.length > 0) {
    notes.push(
      `The last update of ${formatNames(names.sort())} failed and was rolled back. Run "agent service ps ${names.slice(0, 4).join(' ')}" to see why. The next update removes this note.`,
    )
  }
  // The notes that need no action come last, because the report may only count them.
  return [
    ...notes,
    ...outboundNotes(view),
    ...upgradeNotes(view),
    ...pairNotes(view, context),
    ...floatingNotes(view, context),
    ...strainNotes(view, context),
  ]
}

/** A lost protection precedes all other notes, because the report may show only the first few. */
export function lossNotesOf(view: View): readonly string[] {
  return view
    .all('service')
    .flatMap(({ losses }) =>
      losses ? `${losses.join(' ')} The next update of the service removes this note.` : [],
    )
}

/** A blocked port is not reported as a problem, because the operator may have closed it on purpose. */
function firewallNotes(view: View): readonly string[] {
  const blocked = view
    .all('node')
    .filter(({ status }) => status.state !== 'down')
    .flatMap((node) =>
      (node.description?.findings ?? []).flatMap(({ text, remedy }) => {
        const ports = blockedPortsOf(text)
        return ports === undefined ? [] : { name: nodeName(node), ports, remedy }
      }),
    )
  const groups = Map.groupBy(blocked, ({ ports, remedy }) => `${ports} ${remedy}`)
  return [...groups.values()].map((same) => {
    const names = formatNames(same.map(({ name }) => name).sort())
    return `The firewall on ${names} has no rule that allows the published ${same[0]?.ports}, so other machines may be unable to connect. Suggested fix there: ${same[0]?.remedy}`
  })
}

/**
 * A completed rollback is not a problem, because the service runs its restored specification. Only
 * a manual rollback keeps a previous spec, and the operator already knows about that rollback.
 */
function wasRolledBack({ updateStatus, previousSpec }: Service): boolean {
  return updateStatus?.state === 'rollback_completed' && previousSpec === undefined
}
