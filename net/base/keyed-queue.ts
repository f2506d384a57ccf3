// Runs asynchronous tasks in order for each key, and concurrently for different keys.

export interface KeyedQueue {
  /** Runs a task after all earlier tasks with the same key have finished. */
  readonly run: <T>(key: string, task: () => Promise<T>) => Promise<T>
  readonly isBusy: (key: string) => boolean
  /** Resolves when the tasks that are queued now have finished. */
  readonly drain: () => Promise<void>
}

export function createKeyedQueue(): KeyedQueue {
  const last = new Map<string, Promise<unknown>>()
  return {
    run: async (key, task) => {
      const done = (last.get(key) ?? Promise.resolve()).then(task)
      const settled = done.catch(() => undefined)
      last.set(key, settled)
      try {
        return await done
      } finally {
        if (last.get(key) === settled) last.delete(key)
      }
    },
    isBusy: (key) => last.has(key),
    drain: async () => void (await Promise.all(last.values())),
  }
}
