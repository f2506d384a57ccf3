// Words the parts of a fleet's summary. This file also runs in browsers, where each part is a link.

import type { FleetRow, FleetState } from './overview.ts'
import { formatCount } from './wording.ts'

const mentionedStates = ['updating', 'offline', 'inactive', 'held', 'waiting', 'failed'] as const

/** Returns phrases such as "revision 8 on 91 nodes" and "6 offline". */
export function fleetPhrases({
  Revision,
  Pilot,
  Counts,
}: Omit<FleetRow, 'Summary'>): readonly { readonly state: FleetState; readonly text: string }[] {
  const version = `${Pilot ? 'pilot ' : ''}${Revision === 0 ? 'running' : `revision ${Revision}`}`
  return [
    { state: 'current', text: `${version} on ${formatCount(Counts.current ?? 0, 'node')}` },
    ...mentionedStates.flatMap((state) =>
      Counts[state] ? { state, text: `${Counts[state]} ${state}` } : [],
    ),
  ]
}
