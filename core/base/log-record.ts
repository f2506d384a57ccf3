// Core performs no I/O, so its state machines return log records together with their effects. The
// agent writes one log line per record, and tests inspect the records as data.

import type { ErrorEvent } from './error-events.ts'

/**
 * The level `error` means that the operator must act, and `warn` means that the operator may have to
 * act. `info` reports a change, and `debug` is for everything else.
 */
export type Level = 'error' | 'warn' | 'info' | 'debug'
export type LogFields = Readonly<Record<string, string | number | boolean | undefined>>

/**
 * A log record of a state machine. It is never an error, because a state machine records a problem
 * in the cluster state, from which core/status derives a condition.
 */
export interface LogRecord {
  readonly level: Exclude<Level, 'error'>
  /** A constant, dot-separated event name, such as `task.state`. */
  readonly event: string
  readonly fields: LogFields
}

/**
 * The logging function that the `net` and `agent` layers use. It writes the event immediately. Only
 * the events that error-events.ts lists can be logged as errors.
 */
export type Log = (
  ...record:
    | [level: 'error', event: ErrorEvent, fields?: LogFields]
    | [level: LogRecord['level'], event: string, fields?: LogFields]
) => void
