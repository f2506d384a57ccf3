// Writes the agent's log, in text or JSON format. Each event is one line with a time, a level, a
// constant event name and fields. Callers pass each field explicitly and must never log a secret.

import type { Level, Log, LogFields } from '../../core/base/log-record.ts'
import { printableJson } from '../../core/base/text.ts'
import { formatTime } from '../../core/base/time.ts'
import { standardEventNames } from './log-event-names.ts'

export const logLevels = ['error', 'warn', 'info', 'debug'] as const satisfies readonly Level[]

/** A log line, including its line ending. */
export interface TimedLine {
  readonly atMs: number
  readonly text: string
}

export interface LoggerOptions {
  readonly level: Level
  readonly format: 'text' | 'json'
  readonly write: (line: TimedLine) => void
  readonly nowMs: () => number
}

/** Creates a logger that writes events of the given level and more severe levels. */
export function createLog(options: LoggerOptions): Log {
  const most = logLevels.indexOf(options.level)
  return (level, event, fields = {}) => {
    if (logLevels.indexOf(level) > most) return
    const atMs = options.nowMs()
    const time = formatTime(atMs)
    // In JSON output, the key `event` holds the name that the event had in earlier releases. The
    // newer, standard name of the event therefore needs a separate key.
    const standardEvent = standardEventNames.get(event)
    const text =
      options.format === 'json'
        ? `${printableJson({ time, level, event, ...fields, standardEvent })}\n`
        : `${time} ${level.toUpperCase().padEnd(5)} ${event}${formatFields(fields)}${formatFields({ event: standardEvent })}\n`
    options.write({ atMs, text })
  }
}

function formatFields(fields: LogFields): string {
  return Object.entries(fields)
    .filter(([, value]) => value !== undefined)
    .map(([key, value]) => ` ${key}=${formatValue(value)}`)
    .join('')
}

function formatValue(value: LogFields[string]): string {
  const text = String(value)
  return /^[\w./:@+-]+$/.test(text) ? text : printableJson(text)
}
