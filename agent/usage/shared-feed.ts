// Shares one stream of values among all watchers, and produces values only while there is a
// watcher. A new watcher immediately receives the latest value. A slow watcher skips values, so
// nothing is queued.

/**
 * Publishes values until the signal aborts. If the producer throws before then, the error is passed
 * to all watchers.
 */
export type Producer<T> = (publish: (value: T) => void, signal: AbortSignal) => Promise<void>

interface Run<T> {
  readonly stop: AbortController
  readonly wakers: Set<() => void>
  newest?: { readonly value: T }
  failure?: { readonly error: unknown }
}

export class SharedFeed<T> {
  readonly #produce: Producer<T>
  #run: Run<T> | undefined

  constructor(produce: Producer<T>) {
    this.#produce = produce
  }

  /** Yields values until the signal aborts. */
  async *watch(signal: AbortSignal): AsyncGenerator<T, void, void> {
    if (signal.aborted) return
    this.#run ??= this.#start()
    const run = this.#run
    let woken = Promise.withResolvers<void>()
    const wake = (): void => woken.resolve()
    run.wakers.add(wake)
    signal.addEventListener('abort', wake)
    try {
      for (let seen: Run<T>['newest']; !signal.aborted; ) {
        if (run.failure !== undefined) throw run.failure.error
        if (run.newest === undefined || run.newest === seen) {
          woken = Promise.withResolvers()
          await woken.promise
        } else {
          seen = run.newest
          yield seen.value
        }
      }
    } finally {
      signal.removeEventListener('abort', wake)
      run.wakers.delete(wake)
      if (run.wakers.size === 0) this.#end(run)
    }
  }

  #start(): Run<T> {
    const run: Run<T> = { stop: new AbortController(), wakers: new Set() }
    const publish = (value: T): void => {
      run.newest = { value }
      for (const wake of run.wakers) wake()
    }
    this.#produce(publish, run.stop.signal).catch((error: unknown) => {
      run.failure = { error }
      this.#end(run)
      for (const wake of run.wakers) wake()
    })
    return run
  }

  #end(run: Run<T>): void {
    run.stop.abort()
    if (this.#run === run) this.#run = undefined
  }
}
