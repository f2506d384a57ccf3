// Implements restart policies for standalone containers, such as `run --restart always`. Tasks do
// not use these policies, because a service replaces a failed task with a new task.
//
//   running --exits--> waiting --after the delay--> running     The delay starts at 100 ms. It doubles, up to
//                         |                                     one minute, each time that the container exits
//                         +--stopped by the user--> ended       within 10 s of starting.
//
// Each container has a stored flag that says whether the user wants it to run. The flag survives a
// restart of the agent. Containers that exited while the agent or the machine was down are
// restarted when the agent starts.

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, number, record, text } from '../../../core/base/loose-json.ts'
import type { Clock } from '../../base/clock.ts'
import type { Container, Containers } from '../../containers/runtime/containers.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import type { Runtime } from '../../containers/runtime/runtime.ts'

interface RestartPolicy {
  readonly name: string
  /** The maximum number of restarts, or 0 for no limit. */
  readonly countMax: number
}

/** The restart history of one container. */
interface Attempt {
  count: number
  delayMs: number
  /** Cancels the pending restart. This field is set only during the restart delay. */
  cancel: (() => void) | undefined
}

const names = ['', 'no', 'always', 'unless-stopped', 'on-failure']
/** The first and the maximum delay before a restart. Docker uses the same values. */
const delayMs = { first: 100, max: 60_000 }
const steadyMs = 10_000

/** Parses the restart policy of a HostConfig. Throws `bad-request` with Docker's message. */
export function readRestartPolicy(host: JsonRecord): RestartPolicy {
  const policy = record(host['RestartPolicy'])
  const [name, countMax] = [text(policy['Name']), number(policy['MaximumRetryCount'])]
  if (!names.includes(name)) {
    throw new CodedError('bad-request', `invalid restart policy '${name}'`)
  }
  if (countMax !== 0 && name !== 'on-failure') {
    const text = `maximum retry count cannot be used with restart policy '${name || 'no'}'`
    throw new CodedError('bad-request', text)
  }
  if (countMax < 0) throw new CodedError('bad-request', 'maximum retry count cannot be negative')
  return { name, countMax }
}

interface Options {
  readonly runtime: Pick<Runtime, 'containers'>
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
}

/**
 * Restarts containers according to their policies. An instance does nothing until `start` is
 * called.
 */
export class ContainerRestarts {
  readonly #options: Options
  readonly #containers: Containers
  readonly #attempts = new Map<string, Attempt>()
  #stopListening: (() => void) | undefined

  constructor(options: Options) {
    this.#options = options
    this.#containers = options.runtime.containers
  }

  /** Starts the containers that should be running, and then watches for exits. */
  start(): void {
    for (const container of this.#containers.list()) {
      const { id } = container.config
      const isWanted = this.#containers.isWanted(id)
      if (container.state.status === 'running' || isWanted === undefined) continue
      // As in Docker, a container with the policy `always` starts when the engine starts, even if
      // the user had stopped the container. A container with `unless-stopped` does not.
      if (!isWanted && this.#policyOf(id).name === 'always') this.#saveWanted(id, true)
      this.#schedule(container)
    }
    this.#stopListening = this.#containers.listen(({ type, container }) => {
      // A container that failed to start is not handled here. The code that tried to start the
      // container receives the error.
      if (type === 'ended' && container.state.startedAtMs !== undefined) this.#schedule(container)
      if (type === 'removed') this.#cancel(container.config.id)
    })
  }

  /**
   * Reports whether the container has exited and is waiting to be restarted. Docker calls this
   * state "restarting".
   */
  isWaiting(id: string): boolean {
    return this.#attempts.get(id)?.cancel !== undefined
  }

  /** Returns the number of automatic restarts since the user last started the container. */
  countOf(id: string): number {
    return this.#attempts.get(id)?.count ?? 0
  }

  /** Records whether the user wants the container to run, and cancels any pending restart. */
  async want(id: string, isWanted: boolean): Promise<void> {
    this.#cancel(id)
    await this.#containers.setWanted(id, isWanted)
  }

  close(): void {
    this.#stopListening?.()
    for (const { cancel } of this.#attempts.values()) cancel?.()
  }

  #policyOf(id: string): RestartPolicy {
    return readRestartPolicy(record(loadCreateRequest(this.#options, id)['HostConfig']))
  }

  #saveWanted(id: string, isWanted: boolean): void {
    this.#containers.setWanted(id, isWanted).catch((error: unknown) => {
      this.#options.log('warn', 'container.wish-not-kept', {
        container: id,
        reason: reasonOf(error),
      })
    })
  }

  #cancel(id: string): void {
    this.#attempts.get(id)?.cancel?.()
    this.#attempts.delete(id)
  }

  /** Schedules the restart of an exited container if its policy requires one. */
  #schedule(container: Container): void {
    const { id } = container.config
    const policy = this.#policyOf(id)
    const attempt = this.#attempts.get(id) ?? {
      count: 0,
      delayMs: delayMs.first,
      cancel: undefined,
    }
    const isDue = isRestartDue(policy, container, attempt.count)
    // The `on-failure` policy allows no further restart. Save that decision, so that the container
    // also stays stopped after the agent restarts.
    if (!isDue && policy.name === 'on-failure') this.#saveWanted(id, false)
    if (!isDue || this.#containers.isWanted(id) !== true || attempt.cancel !== undefined) return
    const { startedAtMs, endedAtMs = 0 } = container.state
    const wasSteady = startedAtMs !== undefined && endedAtMs - startedAtMs >= steadyMs
    const waitMs = wasSteady ? delayMs.first : attempt.delayMs
    attempt.delayMs = Math.min(waitMs * 2, delayMs.max)
    attempt.cancel = this.#options.clock.after(waitMs, () => void this.#restart(id, attempt))
    this.#attempts.set(id, attempt)
  }

  async #restart(id: string, attempt: Attempt): Promise<void> {
    attempt.cancel = undefined
    attempt.count += 1
    try {
      await this.#containers.start(id)
    } catch (error) {
      this.#options.log('warn', 'container.not-restarted', {
        container: id,
        reason: reasonOf(error),
      })
      const container = this.#containers.find(id)
      if (container !== undefined) this.#schedule(container)
    }
  }
}

function isRestartDue(
  { name, countMax }: RestartPolicy,
  { state }: Container,
  count: number,
): boolean {
  if (name === 'always' || name === 'unless-stopped') return true
  const hasFailed = state.status !== 'ended' || state.exitCode !== 0
  return name === 'on-failure' && hasFailed && (countMax === 0 || count < countMax)
}
