// Logs why a request got status 502 or 504, or why its response was cut off.
//
// The first occurrence of a failure is logged immediately. Repetitions are counted, and the count is
// logged at the end of the period. A reason can quote data from the task, so the number of distinct
// reasons has no bound. Reasons that differ only in that data are of one kind, and each kind has its
// own limit for each service. A flood of one kind therefore cannot hide another kind.

import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'

export interface Failure {
  readonly event: 'hosts.request-failed' | 'hosts.response-cut-off'
  readonly service: string
  readonly task: TaskId | undefined
  /** The task's node. It is undefined if the task runs on this node. */
  readonly node: NodeId | undefined
  readonly status: number
  /** Any data from the task in this text must have been passed through `quote`. */
  readonly reason: string
}

/** A failure, and the number of its occurrences that have not been logged. */
interface Tally {
  readonly failure: Failure
  suppressed: number
}

const periodMs = 10_000
/** The maximum number of distinct failures of one kind and service that are logged in a period. */
const variantsMax = 10
const quotedBytesMax = 120

export class FailureLog {
  readonly #log: Log
  /** The failures of this period, by kind and then by task and reason. */
  readonly #kinds = new Map<string, Map<string, Tally>>()
  #endsAtMs = 0

  constructor(log: Log) {
    this.#log = log
  }

  add(failure: Failure, nowMs: number): void {
    const { event, service, task, status, reason } = failure
    this.expire(nowMs)
    if (this.#kinds.size === 0) this.#endsAtMs = nowMs + periodMs
    const kind = `${event} ${service} ${reason.replace(/".*"/, '')}`
    const variants = this.#kinds.get(kind) ?? new Map<string, Tally>()
    this.#kinds.set(kind, variants)
    const exact = `${task} ${status} ${reason}`
    const isExcess = !variants.has(exact) && variants.size >= variantsMax
    const key = isExcess ? '' : exact
    const tally = variants.get(key) ?? { failure, suppressed: 0 }
    if (isExcess || variants.has(key)) tally.suppressed += 1
    else this.#write(failure, undefined)
    variants.set(key, tally)
  }

  /** Ends the period if its time is up. */
  expire(nowMs: number): void {
    if (nowMs >= this.#endsAtMs) this.flush()
  }

  /** Logs the counts of the suppressed failures, and ends the period. */
  flush(): void {
    for (const variants of this.#kinds.values()) {
      for (const { failure, suppressed } of variants.values())
        if (suppressed > 0) this.#write(failure, suppressed)
    }
    this.#kinds.clear()
  }

  #write({ event, ...fields }: Failure, suppressed: number | undefined): void {
    this.#log('warn', event, { ...fields, suppressed })
  }
}

/** Shortens latin1 text from a task, and escapes everything but printable ASCII. */
export function quote(text: string): string {
  const escaped = text.slice(0, quotedBytesMax).replaceAll(/[^ !#-[\]-~]/g, (byte) => {
    return `\\x${byte.charCodeAt(0).toString(16).padStart(2, '0')}`
  })
  return `"${escaped}${text.length > quotedBytesMax ? '...' : ''}"`
}
