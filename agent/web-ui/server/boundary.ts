// The failure boundary of a request. A `catch` would miss the exceptions of timers, event callbacks and
// promises that nothing awaits, and a request can run a whole CLI command that has all three. Node's
// asynchronous context therefore records which request has started each piece of work.

import { AsyncLocalStorage } from 'node:async_hooks'
import { reasonOf } from '../../../core/base/error.ts'

type Fail = (error: unknown) => void

const boundaries = new AsyncLocalStorage<Fail>()

/** Runs `work`. `fail` receives its exception, and those of everything that it has started. */
export function runInBoundary(fail: Fail, work: () => unknown): void {
  boundaries.run(fail, async () => work()).catch(fail)
}

/**
 * Passes each uncaught exception of this process to its boundary. `crash` receives those that belong
 * to no request, and must end the process.
 */
export function routeUncaughtErrors(crash: (error: unknown) => never): void {
  const route: Fail = (error) => (boundaries.getStore() ?? crash)(error)
  process.on('uncaughtException', route).on('unhandledRejection', route)
}

export function stackOf(error: unknown): string {
  return (error instanceof Error && error.stack) || reasonOf(error)
}
