// Holds a client's request to restart a task's container, while the worker carries the request out.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { OperationResult } from '../../core/machine/task-driver.ts'
import { untilAborted } from '../../net/base/abort.ts'
import type { StopContainer } from '../containers/task-control.ts'

/** The exit event is lost if the engine restarts. The task is then replaced. */
const exitEventMsMax = 30_000

export class RestartRequest {
  readonly #stop: StopContainer
  readonly #exit = Promise.withResolvers<void>()
  readonly #result = Promise.withResolvers<OperationResult>()
  #hasExited = false
  #refusal: CodedError | undefined

  constructor(stop: StopContainer) {
    this.#stop = stop
  }

  /**
   * Stops the container, and waits for the event of its exit, which could otherwise be mistaken for
   * the end of the next run. If the engine refuses the client's options, the container keeps running.
   */
  async stop(signal: AbortSignal): Promise<void> {
    try {
      await this.#stop(signal)
    } catch (error) {
      if (!hasCode(error, 'bad-request', 'invalid-argument')) throw error
      this.#refusal = error
      return
    }
    const late = AbortSignal.timeout(exitEventMsMax)
    await untilAborted(this.#exit.promise, AbortSignal.any([signal, late]))
  }

  /** Reports whether an exit of the container belongs to this restart. Only the first exit does. */
  claimExit(): boolean {
    if (this.#hasExited) return false
    this.#hasExited = true
    this.#exit.resolve()
    return true
  }

  finish(result: OperationResult): void {
    this.#result.resolve(result)
  }

  /** Resolves when the container runs again, or throws the error for the client. */
  async outcome(): Promise<void> {
    const result = await this.#result.promise
    if (this.#refusal !== undefined) throw this.#refusal
    if (result.type === 'failed')
      throw new CodedError('conflict', `the container could not be restarted: ${result.message}`)
  }
}
