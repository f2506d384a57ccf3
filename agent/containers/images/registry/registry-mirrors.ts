// Tracks the mirrors of Docker Hub. As in dockerd, mirrors are tried before Docker Hub itself. A
// mirror that fails is skipped for a minute. Mirrors never receive credentials.

import type { Clock } from '../../../base/clock.ts'
import type { Repository } from './registry-responses.ts'

const suspensionMs = 60_000

export class RegistryMirrors {
  readonly #urls: readonly URL[]
  readonly #clock: Pick<Clock, 'steadyMs'>
  readonly #suspendedUntilMs = new Map<string, number>()

  constructor(urls: readonly string[], clock: Pick<Clock, 'steadyMs'>) {
    this.#urls = urls.map((url) => new URL(url))
    this.#clock = clock
  }

  /** Returns the mirrors to try for an image, in order. */
  of({ domain, path }: Repository): readonly URL[] {
    if (domain !== 'docker.io' || path === '') return []
    const nowMs = this.#clock.steadyMs()
    return this.#urls.filter(({ href }) => nowMs >= (this.#suspendedUntilMs.get(href) ?? 0))
  }

  suspend({ href }: URL): void {
    this.#suspendedUntilMs.set(href, this.#clock.steadyMs() + suspensionMs)
  }

  /**
   * Suspends all mirrors after a failed download, because any of them may have caused the failure.
   * Reports whether any mirror was in use.
   */
  suspendAll(from: Repository): boolean {
    const asked = this.of(from)
    for (const url of asked) this.suspend(url)
    return asked.length > 0
  }
}
