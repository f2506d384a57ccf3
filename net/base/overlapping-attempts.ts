// Connects to the first of several addresses that responds (Happy Eyeballs, RFC 8305). The attempts
// start one after another, and each continues until one has succeeded. A slow or lossy link therefore
// only delays the connection.
//
//   first address    |-------------------------------> connected
//   second address        |--> fails
//   third address             |----------------------| cancelled

import type { Timers } from './clock.ts'

/** The recommended delay between two attempts (RFC 8305, section 5). */
export const attemptDelayMs = 250
/** An explicit abort reason avoids the cost of creating an exception with a stack trace. */
const reasonUnread = 'done'

export interface Attempts<Address, T> {
  readonly clock: Pick<Timers, 'after'>
  readonly signal?: AbortSignal | undefined
  /** Starts an attempt, which must end and release its resources when the signal aborts. */
  readonly attempt: (address: Address, signal: AbortSignal) => Promise<T>
  /** Releases the result of an attempt that has succeeded too late. */
  readonly discard: (result: T) => void
}

/**
 * Resolves with the first success. Rejects with the signal's reason, or with an AggregateError that
 * has the errors in the order of the addresses.
 */
export function overlapAttempts<Address, T>(
  addresses: readonly Address[],
  { clock, signal, attempt, discard }: Attempts<Address, T>,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const running = new Set<AbortController>()
    const errors: unknown[] = []
    let [startedCount, isSettled] = [0, false]
    let cancelDelay: (() => void) | undefined
    const settle = (finish: () => void): void => {
      isSettled = true
      cancelDelay?.()
      signal?.removeEventListener('abort', abort)
      for (const each of running) each.abort(reasonUnread)
      finish()
    }
    const abort = (): void => settle(() => reject(signal?.reason))
    const startNext = (): void => {
      cancelDelay?.()
      const [at, address] = [startedCount, addresses[startedCount]]
      if (address === undefined) {
        if (running.size === 0) settle(() => reject(new AggregateError(errors)))
        return
      }
      const controller = new AbortController()
      running.add(controller)
      if (++startedCount < addresses.length) cancelDelay = clock.after(attemptDelayMs, startNext)
      attempt(address, controller.signal).then(
        (result) => {
          running.delete(controller)
          if (isSettled) discard(result)
          else settle(() => resolve(result))
        },
        (error: unknown) => {
          running.delete(controller)
          errors[at] = error
          if (!isSettled) startNext()
        },
      )
    }
    if (signal?.aborted === true) return abort()
    signal?.addEventListener('abort', abort, { once: true })
    startNext()
  })
}

/** Alternates between the address families, and otherwise keeps the resolver's order (section 4). */
export function interleaveFamilies(addresses: readonly string[]): readonly string[] {
  const distinct = [...new Set(addresses)]
  const isFirstFamily = (address: string): boolean =>
    address.includes(':') === distinct[0]?.includes(':')
  const first = distinct.filter(isFirstFamily)
  const second = distinct.filter((address) => !isFirstFamily(address))
  return distinct.flatMap((_, at) => [first[at] ?? [], second[at] ?? []].flat())
}
