// The context that all components of the manager state machine share: Raft, the store, and functions for
// emitting effects and running commands.

import type { LogFields, LogRecord } from '../base/log-record.ts'
import type { Command } from '../command/command.ts'
import type { Raft, RaftEvent, RaftUpdate } from '../raft/types.ts'
import type { Store } from '../store/store.ts'
import type { ManagerEffect } from './manager-events.ts'

export interface ManagerContext {
  readonly raft: Raft
  readonly store: Store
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
   * rejected, the error is logged and not thrown.
   */
  readonly runOwn: (command: Command, nowMs: number) => void
}
