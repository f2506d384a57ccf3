// Records stalls of the main thread and of the disks. `agent status` notes the longest of the last hour.

import { systemClock } from './clock.ts'

/** A stall is forgotten after an hour, so that it does not hide later stalls that are shorter. */
export const stallKeptMs = 3_600_000

export class RecentStalls {
  /** Each stall is shorter and more recent than the one before it. */
  readonly #stalls: { readonly endMs: number; readonly lengthMs: number }[] = []

  add(endMs: number, lengthMs: number): void {
    while ((this.#stalls.at(-1)?.lengthMs ?? Infinity) <= lengthMs) this.#stalls.pop()
    this.#stalls.push({ endMs, lengthMs })
    this.longestMs(endMs)
  }

  longestMs(nowMs: number): number {
    while ((this.#stalls[0]?.endMs ?? nowMs) <= nowMs - stallKeptMs) this.#stalls.shift()
    return this.#stalls[0]?.lengthMs ?? 0
  }
}

/** A shorter delay of a timer is normal on a small machine. */
export const lagMsMin = 100

/** Adds up the delays of a periodic timer. While timers are overdue, sockets are not polled either. */
class LagMeter {
  #endedMs = 0
  #dueMs = Infinity

  /** Records that the timer has run, and when it is due again. */
  tick(nowMs: number, dueMs: number): void {
    this.#endedMs = this.totalMs(nowMs)
    this.#dueMs = dueMs
  }

  /** Returns the sum of all delays, including one that has not ended. */
  totalMs(nowMs: number): number {
    const lateMs = nowMs - this.#dueMs
    return this.#endedMs + (lateMs >= lagMsMin ? lateMs : 0)
  }
}

/** The timer in daemon/pauses.ts drives this meter. */
export const mainThreadLag: LagMeter = new LagMeter()

/** A shorter wait is normal for a sync on an SD card. */
const diskStallMsMin = 5_000
const diskStalls = new RecentStalls()
/** The writes that are under way, oldest first. */
const writes = new Set<{ readonly startMs: number }>()

/** Measures how long a small write or a sync waits for its disk. */
export function timeWrite<T>(work: Promise<T>): Promise<T> {
  const write = { startMs: systemClock.steadyMs() }
  writes.add(write)
  return work.finally(() => {
    const endMs = systemClock.steadyMs()
    writes.delete(write)
    if (endMs - write.startMs >= diskStallMsMin) diskStalls.add(endMs, endMs - write.startMs)
  })
}

/** Returns the longest stall of a disk in the last hour, including one that has not ended, or 0. */
export function longestDiskStallMs(): number {
  const nowMs = systemClock.steadyMs()
  const [oldest] = writes
  const waitedMs = nowMs - (oldest?.startMs ?? nowMs)
  return Math.max(diskStalls.longestMs(nowMs), waitedMs >= diskStallMsMin ? waitedMs : 0)
}
