// The context that all components of the manager state machine share: Raft, the store, and functions for
// emitting effects and running commands.

import type { Bugs } from '../base/bugs.ts'
import type { LogFields, LogRecord } from '../base/log-record.ts'
import type { Command } from '../command/command.ts'
import type { Raft, RaftEvent, RaftUpdate } from '../raft/types.ts'
import type { Store } from '../store/store.ts'
import type { FleetPace } from './fleet-pace.ts'
import type { ManagerEffect } from './manager-events.ts'

export interface ManagerContext {
  readonly raft: Raft
  readonly store: Store
  readonly pace: FleetPace
  readonly bugs: Bugs
  /** Runs work on Raft or the store. If the work throws, no failure boundary stops the exception. */
  readonly uncontained: <T>(work: () => T) => T
  readonly emit: (effect: ManagerEffect) => void
  readonly log: (level: LogRecord['level'], event: string, fields?: LogFields) => void
  /**
   * Passes an event to Raft and returns Raft's update. The caller must pass that update to `follow`
   * before it passes the next event to Raft.
   */
  readonly stepRaft: (event: RaftEvent) => RaftUpdate
  /** Performs the actions in a Raft update. */
  readonly follow: (update: RaftUpdate) => void
  /** Reports whether this manager is the leader and accepts commands. */
  readonly isReady: () => boolean
  /**
   * Runs an internal command if this manager is the leader and accepts commands. If the command is
   * rejected, the error is logged and not thrown. A bug is thrown to the caller's failure boundary.
   */
  readonly runOwn: (command: Command, nowMs: number) => void
}
