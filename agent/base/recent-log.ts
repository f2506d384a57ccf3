// Keeps the agent's most recent log lines in memory, so that a manager can show any node's log
// without shell access. The complete log is in the journal or the log file.

import type { TimedLine } from './log.ts'

export interface RecentLog {
  readonly take: (line: TimedLine) => void
  /** Returns the last `tail` lines since `sinceMs`, oldest first. */
  readonly read: (which: { readonly tail?: number; readonly sinceMs?: number }) => readonly string[]
  /** Calls the listener with each new line. Returns a function that unsubscribes. */
  readonly follow: (listener: (text: string) => void) => () => void
}

/**
 * The maximum total length of the retained log lines, which is about a thousand lines. That many
 * lines cover about an hour during an incident, or weeks of normal operation.
 */
const textLengthMax = 128 * 1024

export function createRecentLog(): RecentLog {
  const lines: TimedLine[] = []
  const listeners = new Set<(text: string) => void>()
  let textLength = 0
  return {
    take: (line) => {
      lines.push(line)
      textLength += line.text.length
      while (textLength > textLengthMax) textLength -= lines.shift()?.text.length ?? textLength
      for (const listener of listeners) listener(line.text)
    },
    read: ({ tail = lines.length, sinceMs = -Infinity }) => {
      const since = lines.filter(({ atMs }) => atMs >= sinceMs)
      return since.slice(Math.max(0, since.length - tail)).map(({ text }) => text)
    },
    follow: (listener) => {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
  }
}
