// A counting semaphore, which limits how many operations run concurrently.

/** Runs a limited number of operations at a time, in the order of their arrival. */
export interface Semaphore {
  /** An operation with `isUrgent` overtakes those that wait. */
  readonly run: <T>(
    work: () => Promise<T>,
    signal: AbortSignal,
    options?: { readonly isUrgent: boolean },
  ) => Promise<T>
}

export function createSemaphore(count: number): Semaphore {
  const waiting: (() => void)[] = []
  let free = count

  async function take(signal: AbortSignal, isUrgent: boolean): Promise<void> {
    signal.throwIfAborted()
    if (free > 0) {
      free -= 1
      return
    }
    await new Promise<void>((resolve, reject) => {
      const enter = (): void => {
        signal.removeEventListener('abort', leave)
        resolve()
      }
      const leave = (): void => {
        waiting.splice(waiting.indexOf(enter), 1)
        reject(signal.reason)
      }
      signal.addEventListener('abort', leave, { once: true })
      if (isUrgent) waiting.unshift(enter)
      else waiting.push(enter)
    })
  }

  function give(): void {
    const next = waiting.shift()
    if (next === undefined) free += 1
    else next()
  }

  return {
    run: async (work, signal, options) => {
      await take(signal, options?.isUrgent === true)
      try {
        return await work()
      } finally {
        give()
      }
    },
  }
}
