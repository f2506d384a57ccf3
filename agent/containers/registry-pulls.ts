// Coordinates pulls from registries. Tasks that need the same image share one pull. After a
// registry was found unreachable, images that are already in the cluster are used for one minute
// without querying that registry. Otherwise each task on an offline node would wait several seconds
// for a lookup that fails.
//
// On a slow link, a registry that works looks just as silent at first. A pull that was given up
// therefore continues until its first response, and later tasks wait twice as long as that took.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { createLayerTally, type DownloadCount } from '../../core/object/image-download.ts'
import { explainOwnProxy } from '../../core/spec/pull-faults.ts'
import { untilAborted, within } from '../../net/base/abort.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { Clock } from '../base/clock.ts'
import type { PullResult, PullSource, WantedImage } from './pull-source.ts'

/**
 * How long an unreachable registry is not queried again. During this time, local copies of its
 * images are used.
 */
const unreachableMs = 60_000
/**
 * How long to wait for a registry's first response before using the local image. With a token and a
 * round trip of 2 seconds, that response takes about 20 seconds.
 */
const firstResponseMs = { usual: 3_000, max: 30_000 }
/** The limit on concurrent pulls. The engine separately limits concurrent layer downloads. */
const pullsMax = 8

interface Pull {
  readonly result: Promise<PullResult>
  readonly controller: AbortController
  waiters: number
  /** Whether the pull has left the queue and started. */
  isBegun: boolean
  /** Whether the registry has sent any response. */
  isAnswered: boolean
  /** Resolves at the first response. */
  readonly answer: PromiseWithResolvers<void>
  count?: DownloadCount | undefined
}

interface PullRequest {
  /** Resolves to true once this node has an image that the task can use without the registry. */
  readonly obtainCopy: (signal: AbortSignal) => Promise<boolean>
  readonly signal: AbortSignal
}

export interface RegistryPullsOptions {
  readonly source: PullSource
  readonly clock: Clock
  readonly log: Log
}

export class RegistryPulls {
  readonly #options: RegistryPullsOptions
  readonly #pulls = new Map<string, Pull>()
  readonly #unreachableUntilMs = new Map<string, number>()
  /** The time to wait for each registry that is known to respond late. */
  readonly #patienceMs = new Map<string, number>()
  /** The registries whose response time is being measured. */
  readonly #measured = new Set<string>()
  readonly #slots = createSemaphore(pullsMax)

  constructor(options: RegistryPullsOptions) {
    this.#options = options
  }

  /**
   * Pulls an image. If the registry is silent or was unreachable a moment ago, the call gives up early,
   * provided that `obtainCopy` finds a copy of the image elsewhere.
   */
  async pull(wanted: WantedImage, { obtainCopy, signal }: PullRequest): Promise<PullResult> {
    const { domain } = wanted.image
    if (this.#isUnreachable(domain) && (await obtainCopy(signal))) {
      return { failure: `${domain} was unreachable a moment ago` }
    }
    const key = keyOf(wanted)
    const shared = this.#pulls.get(key)
    const pull = shared?.controller.signal.aborted === false ? shared : this.#begin(key, wanted)
    const leaving = new AbortController()
    pull.waiters += 1
    try {
      const result = untilAborted(pull.result, AbortSignal.any([signal, leaving.signal]))
      const request = { obtainCopy, signal: leaving.signal }
      return await Promise.race([result, this.#failIfUnresponsive(wanted, pull, request)])
    } finally {
      leaving.abort()
      leave(pull)
    }
  }

  /** Returns the progress of a pull, or undefined unless it has layers to download. */
  countOf(wanted: WantedImage): DownloadCount | undefined {
    return this.#pulls.get(keyOf(wanted))?.count
  }

  #isUnreachable(domain: string): boolean {
    return this.#options.clock.steadyMs() < (this.#unreachableUntilMs.get(domain) ?? 0)
  }

  /**
   * Resolves with a failure if the registry does not respond in time. Otherwise it resolves with
   * the result of the pull.
   */
  async #failIfUnresponsive(
    { image }: WantedImage,
    pull: Pull,
    { obtainCopy, signal: leaving }: PullRequest,
  ): Promise<PullResult> {
    const { clock, log } = this.#options
    const startMs = clock.steadyMs()
    const waitMs = this.#patienceMs.get(image.domain) ?? firstResponseMs.usual
    await clock.sleep(waitMs, leaving)
    const isSilent = (): boolean => !pull.isAnswered && !leaving.aborted
    // The registry may respond while the copy is on its way.
    if (!isSilent() || !(await obtainCopy(leaving)) || !isSilent()) return await pull.result
    const failure = `${image.domain} did not respond within ${Math.round(waitMs / 1000)} seconds`
    if (!this.#isUnreachable(image.domain)) {
      log('info', 'image.local-used', { ...image, reason: failure })
    }
    // The registry is marked as unreachable only if the pull has started. A pull that is still
    // queued has not contacted the registry yet.
    if (!pull.isBegun) return { failure }
    this.#markUnreachable(image.domain)
    if (!this.#measured.has(image.domain)) void this.#measure(image.domain, pull, startMs)
    return { failure }
  }

  /** Keeps a silent pull alive until it responds, to distinguish a slow registry from an unreachable one. */
  async #measure(domain: string, pull: Pull, startMs: number): Promise<void> {
    const { clock } = this.#options
    this.#measured.add(domain)
    this.#patienceMs.delete(domain)
    pull.waiters += 1
    const responded = Promise.race([
      pull.answer.promise.then(() => true),
      pull.result.then(
        ({ failure }) => failure === undefined,
        () => false,
      ),
    ])
    const isSlow = await within({ clock, timeoutMs: firstResponseMs.max }, responded)
    this.#measured.delete(domain)
    leave(pull)
    if (isSlow !== true) return
    this.#unreachableUntilMs.delete(domain)
    this.#patienceMs.set(domain, Math.min(firstResponseMs.max, 2 * (clock.steadyMs() - startMs)))
  }

  #markUnreachable(domain: string): void {
    this.#unreachableUntilMs.set(domain, this.#options.clock.steadyMs() + unreachableMs)
  }

  #begin(key: string, wanted: WantedImage): Pull {
    const controller = new AbortController()
    const { signal } = controller
    const work = async (): Promise<PullResult> => {
      pull.isBegun = true
      return await this.#pullOnce(wanted, pull)
    }
    // The work is deferred so that `pull` is initialized before the work starts.
    const result = Promise.resolve()
      .then(() => this.#slots.run(work, signal))
      .finally(() => this.#pulls.get(key) === pull && this.#pulls.delete(key))
    // This prevents an unhandled rejection when no caller is waiting any more.
    result.catch(() => undefined)
    const answer = Promise.withResolvers<void>()
    const pull: Pull = { result, controller, answer, waiters: 0, isBegun: false, isAnswered: false }
    this.#pulls.set(key, pull)
    return pull
  }

  async #pullOnce(wanted: WantedImage, pull: Pull): Promise<PullResult> {
    const { source, clock, log } = this.#options
    const { domain } = wanted.image
    const startMs = clock.steadyMs()
    const tally = createLayerTally(domain)
    const { failure, isUnreachable, obstacle } = await source.pull(wanted, {
      signal: pull.controller.signal,
      onAnswer: (report) => {
        pull.isAnswered = true
        pull.answer.resolve()
        pull.count = tally(report) ?? pull.count
      },
    })
    if (failure === undefined) {
      this.#unreachableUntilMs.delete(domain)
      return {}
    }
    if (isUnreachable === true) this.#markUnreachable(domain)
    const ms = Math.round(clock.steadyMs() - startMs)
    const reason = explainOwnProxy(failure) ?? failure
    log('info', 'image.pull-failed', { ...wanted.image, reason, ms })
    return { failure, ...defined({ obstacle, isUnreachable }) }
  }
}

function leave(pull: Pull): void {
  pull.waiters -= 1
  if (pull.waiters > 0) return
  pull.controller.abort(new CodedError('timeout', 'no task is waiting for this pull'))
}

function keyOf({ image, auth, platform }: WantedImage): string {
  return `${JSON.stringify([image, platform])} ${auth ?? ''}`
}
