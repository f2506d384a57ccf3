// Core performs no I/O, so its state machines return log records together with their effects. The
// agent writes one log line per record, and tests inspect the records as data.

export type Level = 'error' | 'warn' | 'info' | 'debug'
export type LogFields = Readonly<Record<string, string | number | boolean | undefined>>

/**
 * A log record. The level `error` means that the operator must act, and `warn` means that the
 * operator may have to act. `info` reports a change, and `debug` is for everything else.
 */
export interface LogRecord {
  readonly level: Level
  /** A constant, dot-separated event name, such as `task.state`. */
  readonly event: string
  readonly fields: LogFields
}

/**
 * The logging function that the `net` and `agent` layers use. It takes the parts of a LogRecord and
 * writes them immediately.
 */
export type Log = (level: Level, event: string, fields?: LogFields) => void
