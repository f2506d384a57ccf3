// Replaces the stopped daemon with another executable, or with the same one, in the same process.
// run-daemon.ts stops the daemon first.

import { defined } from '../../../core/base/defined.ts'
import { reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { terminateAfter } from '../../../net/linux/alarm.ts'
import { descriptorsOf, execute, stopCatchingSignals } from '../../../net/linux/execute.ts'
import { readFileSync } from '../../../net/linux/kernel-files.ts'
import type { Clock } from '../../base/clock.ts'
import { processCpuMs } from '../../base/memory.ts'
import { lockPathOf } from '../../storage/lock.ts'
import { allowSilence, startSecondsMax } from '../watchdog.ts'
import { packHandover, type TrialHandover } from './handover.ts'

/** The executable that replaces this one. */
export interface Successor {
  readonly path: string
  /** Present if the executable is on trial. */
  readonly trial?: TrialHandover
  /** Is called directly before execve. Returns the seconds after which the kernel ends a trial. */
  readonly prepare?: () => Promise<number | undefined>
  /** Is called if the kernel refuses the file. Returns the executable to try instead. */
  readonly onRefused?: (reason: string) => Promise<Successor>
}

export interface ReplaceOptions {
  readonly stateDirectory: string
  readonly unlockKey: Uint8Array | undefined
  /** Aborts if the process has been asked to exit. */
  readonly signal: AbortSignal
  readonly clock: Clock
  readonly log: Log
}

/**
 * Executes the successor with this process's command line. Returns only if the process must exit
 * instead, and rejects if the kernel refuses the file.
 */
export async function replaceProcess(next: Successor, options: ReplaceOptions): Promise<void> {
  const { stateDirectory, unlockKey, signal, clock, log } = options
  const { path, trial } = next
  const seconds = await next.prepare?.()
  stopCatchingSignals()
  // The event loop polls at least once between two timers, which delivers any caught signal.
  await clock.sleep(1)
  await clock.sleep(1)
  if (signal.aborted) return
  // Zero cancels the alarm that limited the daemon's stop.
  terminateAfter(seconds ?? 0)
  allowSilence(process.env['NOTIFY_SOCKET'], { seconds: seconds ?? startSecondsMax, log })
  const handover = packHandover({
    lockFds: descriptorsOf(lockPathOf(stateDirectory)),
    cpuMs: Math.round(processCpuMs()),
    ...defined({ unlockKey, trial }),
  })
  log('info', 'agent.executing', { path })
  try {
    execute({
      path,
      args: ownCommandLine(),
      environment: { ...process.env, ...handover.environment },
      descriptors: handover.descriptors,
    })
  } catch (error) {
    if (next.onRefused === undefined) throw error
    return replaceProcess(await next.onRefused(reasonOf(error)), options)
  }
}

/** Returns the command line as the kernel has it. Node rewrites the first words of process.argv. */
export function ownCommandLine(): readonly string[] {
  return readFileSync('/proc/self/cmdline', 'utf8').split('\0').slice(0, -1)
}
