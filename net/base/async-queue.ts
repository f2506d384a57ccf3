// A bounded queue that connects callbacks to a `for await` loop. The loop ends when the queue's
// signal aborts.

export interface AsyncQueueOptions<T> {
  /** When this signal aborts, the reader's loop ends and the remaining items are dropped. */
  readonly signal: AbortSignal
  readonly first?: readonly T[]
  /** The maximum number of queued items. */
  readonly itemsMax: number
  /** The item that replaces all queued items when the queue overflows. */
  readonly summary: T
}

export interface AsyncQueue<T> extends AsyncIterable<T> {
  readonly push: (item: T) => void
}

/** Creates a queue. It supports only one reader. */
export function createAsyncQueue<T>(options: AsyncQueueOptions<T>): AsyncQueue<T> {
  const { signal, itemsMax, summary } = options
  let items: T[] = [...(options.first ?? [])]
  let wake: () => void = () => undefined
  return {
    push: (item) => {
      if (items.length >= itemsMax) items = [summary]
      // The item that marks an overflow (`summary`) is never queued twice in a row.
      if (item !== summary || items.at(-1) !== summary) items.push(item)
      wake()
    },
    async *[Symbol.asyncIterator]() {
      const abort = (): void => wake()
      signal.addEventListener('abort', abort)
      try {
        while (!signal.aborted) {
          const item = items.shift()
          if (item !== undefined) yield item
          else {
            await new Promise<void>((resolve) => {
              wake = resolve
            })
          }
        }
      } finally {
        signal.removeEventListener('abort', abort)
      }
    },
  }
}
