// Helpers for commands that wait for the cluster. Ctrl-C stops the waiting, but the operation
// continues in the cluster.

import { CodedError } from '../../core/base/error.ts'
import { minuteMs } from '../../core/base/time.ts'
import type { CliIo } from './cli-io.ts'
import { type CommandContext, exitError } from './command.ts'
import type { ProgressWriter } from './output/progress-lines.ts'

/** Runs `work` with a signal that Ctrl-C aborts, so that `work` can stop cleanly. */
export async function interruptible<T>(
  io: CliIo,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const abort = new AbortController()
  const release = io.onInterrupt(() => abort.abort())
  try {
    return await work(abort.signal)
  } finally {
    release()
  }
}

/** The interval at which commands poll the API while they wait for the cluster. */
export const pollEveryMs = 200

const requestMsMax = 15_000
/** A silent agent is mentioned after `noticeMs`. A failed upgrade trial ends well before `silentMsMax`. */
const noticeMs = 10_000
const silentMsMax = 5 * minuteMs

/**
 * Waits for one polling interval and reads `path`. A failed request is repeated, because the agent
 * may be restarting or the cluster may be electing a leader. Returns undefined after Ctrl-C.
 * `advice` ends the error if the agent stays silent.
 */
export async function pollPatiently<T>(
  { api, io }: CommandContext,
  how: {
    readonly path: string
    readonly advice: string
    /** Called while the agent keeps failing. It throws if further waiting is pointless. */
    readonly checkFailure?: (signal: AbortSignal) => Promise<void>
    readonly write: ProgressWriter
    readonly signal: AbortSignal
  },
): Promise<T | undefined> {
  const { path, advice, write, signal } = how
  const startMs = io.now()
  for (let isMentioned = false; ; ) {
    await io.sleep(pollEveryMs, signal).catch(() => undefined)
    if (signal.aborted) return undefined
    const limit = AbortSignal.any([signal, AbortSignal.timeout(requestMsMax)])
    try {
      return await api.get<T>(path, { headers: { 'skep-read': 'strict' }, signal: limit })
    } catch (error) {
      if (!(error instanceof CodedError) && !limit.aborted) throw error
      const reason = error instanceof CodedError ? error.message : 'the agent does not respond'
      const silentMs = io.now() - startMs
      if (silentMs > silentMsMax) throw exitError(`${reason}\n${advice}`, 1)
      if (silentMs < noticeMs) continue
      await how.checkFailure?.(limit)
      if (isMentioned) continue
      isMentioned = true
      write({ id: '', message: `Waiting for the manager to respond again: ${reason}` })
    }
  }
}
