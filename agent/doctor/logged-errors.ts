// Turns the errors in the agent's log into findings, which the node sends to the managers in its
// description. core/base/error-events.ts defines the text of each error, and when the error ends.

import { type CoveredError, errorEvents, type ReportedError } from '../../core/base/error-events.ts'
import { limits } from '../../core/base/limits.ts'
import type { Log, LogFields } from '../../core/base/log-record.ts'
import { sanitizeText } from '../../core/base/text.ts'
import type { Finding } from '../../core/object/node.ts'
import type { Clock } from '../base/clock.ts'

export interface LoggedErrors {
  /** Writes to the underlying log, and notes the errors that begin or end. */
  readonly log: Log
  /** Returns one finding for each error that has not ended. */
  readonly findings: () => readonly Finding[]
  /** Calls the listener whenever an error may have begun. Returns a function that unsubscribes. */
  readonly watch: (listener: () => void) => () => void
}

interface OpenError {
  readonly finding: Finding
  readonly endsWith: readonly string[]
  readonly endsAtMs: number
}

export function trackErrors(log: Log, clock: Pick<Clock, 'steadyMs'>): LoggedErrors {
  const open = new Map<string, OpenError>()
  const listeners = new Set<() => void>()
  const expire = (): void => {
    for (const [event, { endsAtMs }] of open) if (endsAtMs <= clock.steadyMs()) open.delete(event)
  }
  const begin = (event: string, error: ReportedError, fields: LogFields): void => {
    const { endsWith = [], quietMs = Infinity } = error
    expire()
    // A repeated error keeps its first text, because each change of a finding costs a Raft entry.
    const finding = open.get(event)?.finding ?? findingOf(error, fields)
    open.set(event, { finding, endsWith, endsAtMs: clock.steadyMs() + quietMs })
  }
  return {
    log: (...record) => {
      log(...record)
      for (const [event, { endsWith }] of open) if (endsWith.includes(record[1])) open.delete(event)
      if (record[0] !== 'error') return
      const [, event, fields = {}] = record
      const error: ReportedError | CoveredError = errorEvents[event]
      if ('text' in error) begin(event, error, fields)
      for (const listener of listeners) listener()
    },
    findings: () => {
      expire()
      return [...open.values()].map(({ finding }) => finding)
    },
    watch: (listener) => {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
  }
}

function findingOf({ text, remedy }: ReportedError, fields: LogFields): Finding {
  const reason = fields['reason'] ?? fields['error'] ?? fields['message']
  if (reason === undefined) return { level: 'fault', text, remedy }
  const [firstLine = ''] = String(reason).split('\n')
  const cause = sanitizeText(firstLine, limits.reasonCharactersMax)
  return { level: 'fault', text: `${text}: ${cause}`, remedy }
}
