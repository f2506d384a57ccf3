// Keeps locks from becoming stale while their job waits, or works on another repository.

import { minuteMs } from '../../../core/base/time.ts'
import { Lock } from './lock.ts'
import type { Repository } from './repository.ts'

/** Renews the lock until `pending` settles. Nothing else may use the lock meanwhile. */
export async function renewWhile<T>(lock: Lock, pending: Promise<T> | T): Promise<T> {
  for (;;) {
    const { promise, resolve } = Promise.withResolvers<boolean>()
    const cancel = lock.repository.clock.after(minuteMs, () => resolve(false))
    const settle = (): void => resolve(true)
    Promise.resolve(pending).then(settle, settle)
    const isSettled = await promise
    cancel()
    await lock.renew()
    if (isSettled) return pending
  }
}

/** Renews the lock while the stream is silent. */
export function renewBetween<T>(
  lock: Lock,
  stream: AsyncIterable<T> | Iterable<T>,
): AsyncIterable<T> {
  const values = (async function* () {
    yield* stream
  })()
  return {
    [Symbol.asyncIterator]: () => ({
      next: () => renewWhile(lock, values.next()),
      return: () => values.return(),
    }),
  }
}

/** The lock of one of several repositories that a backup appends to. Renewing one renews them all. */
export class JointLock extends Lock {
  readonly #all: readonly JointLock[]

  /** Adds the lock to `all`. */
  constructor(repository: Repository, all: JointLock[]) {
    super(repository, 'append')
    this.#all = all
    all.push(this)
  }

  override async renew(): Promise<void> {
    for (const lock of this.#all) await lock.#renewOwn()
  }

  #renewOwn(): Promise<void> {
    return super.renew()
  }
}
