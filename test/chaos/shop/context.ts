// Defines what the actions and checks of the site test know about their round.

import type { DatabaseWatch } from './database-watch.ts'
import type { Shop } from './shop.ts'
import type { Backup } from './stores.ts'

export interface RoundContext {
  readonly shop: Shop
  readonly action: Action
  /** A random number from 0 to 1 that selects the variant. */
  readonly choice: number
  /** The backups that were made directly before the action. */
  readonly backupsBefore: readonly Backup[]
  readonly databases: DatabaseWatch
}

export interface Action {
  readonly run: (context: RoundContext) => Promise<void>
  /** True if Skep may set data aside, which the operator discards after the checks. */
  readonly setsDataAside?: boolean
  /** True if the action must not replace the database's task, which would close its connections. */
  readonly keepsConnections?: boolean
}
