// The reason why a task has failed, and its text in the task's status. Docker's clients and released
// agents know only the text, so this file holds the formatters and their only decoders. The wording
// must not change.

export type TaskFailure =
  /** The container has ended. The exit code is undefined if the text omits it. */
  | {
      readonly type: 'exit'
      readonly exitCode: number | undefined
      readonly reason: string | undefined
    }
  | { readonly type: 'out-of-memory'; readonly exitCode: number | undefined }
  /** The engine could not start the container. */
  | { readonly type: 'start'; readonly reason: string }

const outOfMemory = 'out of memory: killed by the kernel'

/** The reason with which a node stops a container that has failed its health check. */
export const unhealthyReason = 'dockerexec: unhealthy container'

/** Returns the text for the error of a task's status, such as "task: non-zero exit (1)". */
export function formatTaskFailure(failure: TaskFailure): string {
  if (failure.type === 'start') return `starting container failed: ${failure.reason}`
  const code = failure.exitCode === undefined ? '' : `: non-zero exit (${failure.exitCode})`
  const reason = failure.type === 'exit' ? failure.reason : outOfMemory
  return `task${code}${reason === undefined ? '' : `: ${reason}`}`
}

/** Decodes the error of a task's status. Returns undefined for other errors, such as a failed pull. */
export function parseTaskFailure(error: string | undefined = ''): TaskFailure | undefined {
  const [, ofStart] = /^starting container failed: (.*)$/s.exec(error) ?? []
  if (ofStart !== undefined) return { type: 'start', reason: ofStart }
  const exit = /^task(?:: non-zero exit \((\d+)\))?(?:: (.*))?$/s.exec(error)
  if (exit === null) return undefined
  const [, code, reason] = exit
  const exitCode = code === undefined ? undefined : Number(code)
  return reason === outOfMemory
    ? { type: 'out-of-memory', exitCode }
    : { type: 'exit', exitCode, reason }
}

/**
 * Reports whether the failure proves that the task's program has run. An exit with another reason
 * comes from an engine, which reports a program that it cannot execute in the same way.
 */
export function hasProgramRun(failure: TaskFailure | undefined): boolean {
  if (failure?.type !== 'exit') return failure?.type === 'out-of-memory'
  return (
    failure.reason === undefined || /^(out of memory|dockerexec|this machine)/.test(failure.reason)
  )
}

/** Returns the error for a sentence that already names the task, such as "non-zero exit (1)". */
export function withoutTaskPrefix(error: string): string {
  return error.replace(/^task: /, '')
}

interface RestartDelay {
  /** The error of the previous task. It comes first, because task listings truncate long text. */
  readonly cause: string | undefined
  /** The number of consecutive failures, or undefined if the previous task is not to blame. */
  readonly failures: number | undefined
  readonly duration: string
}

/** Returns the error of a task that waits for its restart delay. */
export function formatRestartDelay({ cause, failures, duration }: RestartDelay): string {
  const count = failures === undefined ? undefined : `failed ${failures} times in a row`
  return [cause, count, `restarting after ${duration}`]
    .filter((part) => part !== undefined)
    .join('; ')
}

/** Returns undefined if the error does not describe a restart delay. */
export function parseRestartDelay(error: string): Pick<RestartDelay, 'failures'> | undefined {
  const match = /failed (\d+) times in a row|restarting after \S+$/.exec(error)
  if (match === null) return undefined
  return { failures: match[1] === undefined ? undefined : Number(match[1]) }
}
