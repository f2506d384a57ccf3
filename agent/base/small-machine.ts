// Keeps the agent responsive on a machine with 256 MB. When memory runs out there, the kernel evicts
// the code of all programs, and the machine stalls for minutes without an OOM kill.

import { freemem, totalmem } from 'node:os'
import type { Clock } from './clock.ts'

/** Machines that are sold with 512 MB report more than this, and those with 256 MB report less. */
const smallBytesMax = 320 * 2 ** 20

/** Below this much available memory, the code of the agent no longer fits into the file cache. */
export const exhaustedBytes = 25e6
/** A command ends after this many checks in a row. Concurrent commands differ, so that one may remain. */
const checks = { min: 10, spread: 10, everyMs: 2_000 } as const

let isMemoryPreferred = false
let optimizedJobs = 0

export function isSmallMachine(): boolean {
  return totalmem() < smallBytesMax
}

/**
 * Turns off V8's optimizing compilers in all threads. They allocate about 20 MB during a burst of work.
 * V8 rejects the code caches of the modules that are loaded afterwards.
 */
export function preferMemoryToSpeed(): void {
  const { setFlagsFromString } = process.getBuiltinModule('node:v8')
  setFlagsFromString('--semi-space-growth-factor=1 --no-turbofan --no-maglev')
  isMemoryPreferred = true
}

/**
 * Turns one optimizing compiler back on until the result is called. Without it, a loop over the bytes
 * of a file is 20 times slower. TurboFan compiles only the hottest functions, so it needs little memory.
 */
export function optimizeHotLoops(): () => void {
  if (!isMemoryPreferred) return () => undefined
  const { setFlagsFromString } = process.getBuiltinModule('node:v8')
  if (optimizedJobs++ === 0) setFlagsFromString('--turbofan')
  return () => {
    if (--optimizedJobs === 0) setFlagsFromString('--no-turbofan')
  }
}

/**
 * Calls `end` with an explanation if memory stays exhausted. A command is a process of about 17 MB, and
 * ending it does less harm than a stalled agent. Returns a function that stops the checks.
 */
export function watchExhaustion(
  clock: Pick<Clock, 'after'>,
  end: (reason: string) => void,
  availableBytes: () => number = freemem,
): () => void {
  let count = 0
  let cancel = clock.after(checks.everyMs, check)
  return () => cancel()

  function check(): void {
    const bytes = availableBytes()
    count = bytes < exhaustedBytes ? count + 1 : 0
    if (count < checks.min + (process.pid % checks.spread)) {
      cancel = clock.after(checks.everyMs, check)
      return
    }
    end(
      `This machine has only ${Math.round(bytes / 1e6)} MB of available memory, and the agent needs ${exhaustedBytes / 1e6} MB. The command has ended to free its memory, and a change that it has already sent continues. Run one command at a time, or run it on another machine.`,
    )
  }
}
