// Implements --timeout and Ctrl-C for the commands that wait for services and tasks. Both end only
// the wait, and the operation continues in the cluster.

import { nsPerMs, parseDuration } from '../../core/base/time.ts'
import type { CommandContext } from './command.ts'
import { parseBool } from './flags/number.ts'
import { interruptible, pollEveryMs } from './interruptible.ts'
import { writeWarning } from './messages.ts'

export type PollEnding = 'finished' | 'timeout' | 'interrupted'

/** Node fires a longer timer immediately. */
const timerMsMax = 2 ** 31 - 1
/** The longest pause after a slow poll. */
const pauseMsMax = 2000

/**
 * Calls `poll` until it returns true, --timeout expires or the user presses Ctrl-C. The pause grows
 * with the duration of a poll, so that a large stack does not keep the manager busy.
 */
export function pollWithinLimit(
  { flags, io }: CommandContext,
  poll: (signal: AbortSignal) => Promise<boolean>,
): Promise<PollEnding> {
  const limitMs = Math.ceil(parseDuration(flags.text('timeout') || '0') / nsPerMs) || Infinity
  const endMs = io.now() + limitMs
  const timers = limitMs > timerMsMax ? [] : [AbortSignal.timeout(limitMs)]
  return interruptible(io, async (interrupt) => {
    const signal = AbortSignal.any([interrupt, ...timers])
    while (!signal.aborted && io.now() < endMs) {
      const startMs = io.now()
      try {
        if (await poll(signal)) return 'finished'
      } catch (error) {
        if (!signal.aborted) throw error
      }
      await io.sleep(Math.max(pollEveryMs, Math.min(io.now() - startMs, pauseMsMax)), signal)
    }
    return interrupt.aborted ? 'interrupted' : 'timeout'
  })
}

/** Reports whether a command with --detach waits. --timeout overrides the default of --detach. */
export function shouldWait({ flags, io }: CommandContext): boolean {
  const isDetached = parseBool(flags.text('detach') || 'false')
  if (!isDetached || !flags.isSet('timeout')) return !isDetached
  if (!flags.isSet('detach')) return true
  writeWarning(io, '--timeout was ignored, because the command does not wait with --detach.')
  return false
}
