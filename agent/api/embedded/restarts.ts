// Restart policies of people's containers: `run --restart always`. Tasks have none: their service decides.
//
//   running --ends--> waiting --after the delay--> running     100 ms, doubled up to a minute each time
//                        |                                     it ends within 10 s of its start
//                        +--stopped by a person--> ended
//
// What a person wants of it is kept with the container, so that the next agent knows, too. What ended
// while none was there, or with the machine, is started when one comes.

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, number, record, text } from '../../../core/base/loose-json.ts'
import type { Clock } from '../../base/clock.ts'
import type { Container, Containers } from '../../containers/runtime/containers.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import type { Runtime } from '../../containers/runtime/runtime.ts'

interface RestartPolicy {
  readonly name: string
  /** 0: without end. */
  readonly countMax: number
}

/** What is remembered of a container that has been started again. */
interface Attempt {
  count: number
  delayMs: number
  /** While it waits. */
  cancel: (() => void) | undefined
}

const names = ['', 'no', 'always', 'unless-stopped', 'on-failure']
/** As Docker. */
const delayMs = { first: 100, max: 60_000 }
const steadyMs = 10_000

/** Of the JSON of a request. Throws bad-request in Docker's words. */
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

/** Nothing happens before `start`. */
export class ContainerRestarts {
  readonly #options: Options
  readonly #containers: Containers
  readonly #attempts = new Map<string, Attempt>()
  #stopListening: (() => void) | undefined

  constructor(options: Options) {
    this.#options = options
    this.#containers = options.runtime.containers
  }

  /** Starts what should run, and watches from then on. */
  start(): void {
    for (const container of this.#containers.list()) {
      const { id } = container.config
      const isWanted = this.#containers.isWanted(id)
      if (container.state.status === 'running' || isWanted === undefined) continue
      // Docker's difference between the two: one comes back with the engine, though a person has stopped it.
      if (!isWanted && this.#policyOf(id).name === 'always') this.#saveWanted(id, true)
      this.#schedule(container)
    }
    this.#stopListening = this.#containers.listen(({ type, container }) => {
      // One that never ran is the business of whoever has tried to start it.
      if (type === 'ended' && container.state.startedAtMs !== undefined) this.#schedule(container)
      if (type === 'removed') this.#cancel(container.config.id)
    })
  }

  /** It has ended and will be started again: "restarting" in Docker's words. */
  isWaiting(id: string): boolean {
    return this.#attempts.get(id)?.cancel !== undefined
  }

  /** How often it was started again since a person has started it. */
  countOf(id: string): number {
    return this.#attempts.get(id)?.count ?? 0
  }

  /** A person wants it to run, or not to. */
  async want(id: string, isWanted: boolean): Promise<void> {
    this.#cancel(id)
    await this.#containers.want(id, isWanted)
  }

  close(): void {
    this.#stopListening?.()
    for (const { cancel } of this.#attempts.values()) cancel?.()
  }

  #policyOf(id: string): RestartPolicy {
    return readRestartPolicy(record(loadCreateRequest(this.#options, id)['HostConfig']))
  }

  #saveWanted(id: string, isWanted: boolean): void {
    this.#containers.want(id, isWanted).catch((error: unknown) => {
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

  /** Starts an ended container after its delay, if its policy says so. */
  #schedule(container: Container): void {
    const { id } = container.config
    const policy = this.#policyOf(id)
    const attempt = this.#attempts.get(id) ?? {
      count: 0,
      delayMs: delayMs.first,
      cancel: undefined,
    }
    const isDue = isRestartDue(policy, container, attempt.count)
    // It is given up for good, also by the next agent.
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
