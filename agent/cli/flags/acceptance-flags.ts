// The flags with which `backup` and `volume backup` accept what would otherwise be a problem.

import type { Query } from '../api.ts'
import type { CommandContext } from '../command.ts'
import type { Flag } from './flags.ts'

export const acceptanceFlags: readonly Flag[] = [
  {
    name: 'accept-shrink',
    kind: 'bool',
    help: 'Back up, and dismiss the report that the data has shrunk',
  },
  {
    name: 'new-repository',
    kind: 'bool',
    help: 'Back up even if the target has lost the earlier backups',
  },
]

export function acceptanceQuery({ flags }: CommandContext): Query {
  return Object.fromEntries(
    acceptanceFlags.map(({ name }) => [name, flags.isOn(name) ? '1' : undefined]),
  )
}
