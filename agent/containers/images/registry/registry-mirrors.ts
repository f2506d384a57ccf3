// Mirrors of Docker Hub, as dockerd has them: each is asked before it, and one that fails is passed over. It may
// be what is wrong, so it then rests for a while. No mirror is told a login.

import type { Clock } from '../../../base/clock.ts'
import type { Repository } from './registry-answers.ts'

const restMs = 60_000

export class RegistryMirrors {
  readonly #urls: readonly URL[]
  readonly #clock: Pick<Clock, 'steadyMs'>
  readonly #restingUntilMs = new Map<string, number>()

  constructor(urls: readonly string[], clock: Pick<Clock, 'steadyMs'>) {
    this.#urls = urls.map((url) => new URL(url))
    this.#clock = clock
  }

  /** Those to ask for an image, the first first. */
  of({ domain, path }: Repository): readonly URL[] {
    if (domain !== 'docker.io' || path === '') return []
    const nowMs = this.#clock.steadyMs()
    return this.#urls.filter(({ href }) => nowMs >= (this.#restingUntilMs.get(href) ?? 0))
  }

  rest({ href }: URL): void {
    this.#restingUntilMs.set(href, this.#clock.steadyMs() + restMs)
  }

  /** What came for that image was no good, whichever has sent it. True if any mirror was asked. */
  restAll(from: Repository): boolean {
    const asked = this.of(from)
    for (const url of asked) this.rest(url)
    return asked.length > 0
  }
}
