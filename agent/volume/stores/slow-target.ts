// Notices a backup target that keeps a job waiting, long before the request times out.

import type { Clock } from '../../base/clock.ts'
import type { Store } from '../contracts.ts'

/** A user who sees no output for longer than this suspects that the command hangs. */
const slowMs = 5_000

/** Returns a store that calls `onSlow` for each request that is still pending after `slowMs`. */
export function watchStore(store: Store, clock: Clock, onSlow: () => void): Store {
  return {
    read: (name, range) => watchRequest(store.read(name, range), clock, onSlow),
    write: (name, contents) => watchRequest(store.write(name, contents), clock, onSlow),
    list: (directory) => watchRequest(store.list(directory), clock, onSlow),
    remove: (name) => watchRequest(store.remove(name), clock, onSlow),
    close: () => store.close(),
  }
}

export function watchRequest<T>(request: Promise<T>, clock: Clock, onSlow: () => void): Promise<T> {
  return request.finally(clock.after(slowMs, onSlow))
}
