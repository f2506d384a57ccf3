// Pulls from registries, shared and with bounded patience. Pulls of one image are one pull, however many tasks
// wait for it. And a registry that did not answer is left alone for a minute when the image is here: on a node
// without a way out a failing look-up costs seconds, and one task has paid them for all.

import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { untilAborted } from '../../net/base/abort.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { Clock } from '../base/clock.ts'
import type { PullResult, PullSource, WantedImage } from './pull-source.ts'

/** How long an unreachable registry is not asked for an image that is here. */
const unreachableMs = 60_000
/** How long a registry may take to its first answer before a local image is used instead. */
const patienceMs = 3_000
/** Pulls at once; the engine itself bounds the layers that come at once. */
const pullsMax = 8

interface Pull {
  readonly result: Promise<PullResult>
  readonly controller: AbortController
  waiters: number
  /** True once the engine works on it, no longer waiting for other pulls. */
  isBegun: boolean
  /** True once the registry has answered anything. */
  isAnswered: boolean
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
  readonly #slots = createSemaphore(pullsMax)

  constructor(options: RegistryPullsOptions) {
    this.#options = options
  }

  /** `isHere`: the image can be used without the registry, so nobody waits long for that. */
  async pull(
    wanted: WantedImage,
    { isHere, signal }: { readonly isHere: boolean; readonly signal: AbortSignal },
  ): Promise<PullResult> {
    const { domain } = wanted.image
    if (isHere && this.#isUnreachable(domain)) {
      return { failure: `${domain} did not answer a short while ago` }
    }
    const key = `${JSON.stringify(wanted.image)} ${wanted.auth ?? ''}`
    const pull = this.#pulls.get(key) ?? this.#begin(key, wanted)
    const leaving = new AbortController()
    pull.waiters += 1
    try {
      const result = untilAborted(pull.result, AbortSignal.any([signal, leaving.signal]))
      if (!isHere) return await result
      return await Promise.race([result, this.#giveUp(wanted, pull, leaving.signal)])
    } finally {
      leaving.abort()
      pull.waiters -= 1
      if (pull.waiters === 0) pull.controller.abort(new CodedError('timeout', 'nobody waits'))
    }
  }

  #isUnreachable(domain: string): boolean {
    return this.#options.clock.nowMs() < (this.#unreachableUntilMs.get(domain) ?? 0)
  }

  /** Resolves when the registry has been silent for too long; with the pull when it has answered. */
  async #giveUp({ image }: WantedImage, pull: Pull, leaving: AbortSignal): Promise<PullResult> {
    const { clock, log } = this.#options
    await clock.sleep(patienceMs, leaving)
    if (pull.isAnswered || leaving.aborted) return await pull.result
    const failure = `${image.domain} gave no answer in ${patienceMs / 1000} s`
    if (!this.#isUnreachable(image.domain)) {
      log('info', 'image.local-used', { ...image, reason: failure })
    }
    // A pull that still waits for others to end says nothing of its registry.
    if (pull.isBegun) this.#markUnreachable(image.domain)
    return { failure }
  }

  #markUnreachable(domain: string): void {
    this.#unreachableUntilMs.set(domain, this.#options.clock.nowMs() + unreachableMs)
  }

  #begin(key: string, wanted: WantedImage): Pull {
    const controller = new AbortController()
    const { signal } = controller
    const work = async (): Promise<PullResult> => {
      pull.isBegun = true
      return await this.#pullOnce(wanted, pull)
    }
    // Held back a turn, so that `pull` is there when the work begins.
    const result = Promise.resolve()
      .then(() => this.#slots.run(work, signal))
      .finally(() => this.#pulls.delete(key))
    // Those who wait get a failure; when nobody waits any more, nobody has to.
    result.catch(() => undefined)
    const pull: Pull = { result, controller, waiters: 0, isBegun: false, isAnswered: false }
    this.#pulls.set(key, pull)
    return pull
  }

  async #pullOnce(wanted: WantedImage, pull: Pull): Promise<PullResult> {
    const { source, clock, log } = this.#options
    const { domain } = wanted.image
    const startMs = clock.steadyMs()
    const { failure, isUnreachable } = await source.pull(wanted, {
      signal: pull.controller.signal,
      onAnswer: () => {
        pull.isAnswered = true
      },
    })
    if (failure === undefined) {
      this.#unreachableUntilMs.delete(domain)
      return {}
    }
    if (isUnreachable === true) this.#markUnreachable(domain)
    const ms = Math.round(clock.steadyMs() - startMs)
    log('info', 'image.pull-failed', { ...wanted.image, reason: failure, ms })
    return { failure }
  }
}
