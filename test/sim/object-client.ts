// A client that creates, updates, removes and reads named objects, based on earlier reads that may
// be stale. objects.ts checks the resulting history. The objects are configs: the immutable data
// identifies the object, and a label holds its value.
//
// The simulator drives these clients directly. Against real managers, several clients run
// concurrently and their operations are recorded.

import { setTimeout as sleep } from 'node:timers/promises'
import type { ConfigId } from '../../core/base/id.ts'
import { asId } from '../../core/base/id.ts'
import { numberedRandom } from '../../core/base/random.ts'
import type { Command } from '../../core/command/command.ts'
import type { Config } from '../../core/object/secret.ts'
import type { Act, ObjectOperation, Outcome, Refused, Seen } from './objects.ts'
import { makeDice } from './plan.ts'

const refusals: readonly string[] = ['already-exists', 'not-found', 'out-of-sequence']

export class ObjectClient {
  readonly #name: string
  readonly #dice: ReturnType<typeof makeDice>
  readonly #seen = new Map<string, Seen>()
  #written = 0

  constructor(name: string, dice: ReturnType<typeof makeDice>) {
    this.#name = name
    this.#dice = dice
  }

  /** Chooses the client's next operation on the object with this name. */
  decide(name: string): Act {
    const target = this.#seen.get(name)
    const type = this.#dice.of(
      target === undefined
        ? (['create', 'create', 'read'] as const)
        : (['create', 'update', 'update', 'remove', 'read'] as const),
    )
    const value = `${this.#name}.${++this.#written}`
    if (type === 'create') return { type, value }
    if (type === 'read' || target === undefined) return { type: 'read' }
    return type === 'remove' ? { type, target } : { type, target, value }
  }

  /** Records the result of a read. */
  learn(name: string, outcome: Outcome | undefined): void {
    if (typeof outcome !== 'object') return
    if (outcome.seen === undefined) this.#seen.delete(name)
    else this.#seen.set(name, outcome.seen)
  }
}

/** Returns the manager command that performs the operation. */
export function commandOf(name: string, act: Exclude<Act, { type: 'read' }>): Command {
  const initial = act.type === 'create' ? act.value : act.target.initial
  const value = 'value' in act ? act.value : ''
  const spec = { name, labels: { value }, data: new TextEncoder().encode(initial) }
  if (act.type === 'create') return { type: 'config.create', spec }
  const { id, version } = act.target
  if (act.type === 'remove') return { type: 'config.remove', id: asId<ConfigId>(id) }
  return { type: 'config.update', id: asId<ConfigId>(id), version, spec }
}

export function seenOf({ id, version, spec }: Config): Seen {
  const initial = new TextDecoder().decode(spec.data)
  return { id, version, initial, value: spec.labels['value'] ?? '' }
}

/**
 * Returns the error's code if the cluster's state caused the rejection, or undefined for any other
 * error.
 */
export function refusalOf({ code }: { readonly code: string }): Refused | undefined {
  return refusals.includes(code) ? (code as Refused) : undefined
}

/**
 * The result of one attempt. `untried` means that the operation was certainly not performed and may
 * be retried.
 */
export type Answer = Outcome | 'untried' | undefined

export interface Recording {
  /** Lets the clients finish their current operations, and resolves with the complete history. */
  readonly stop: () => Promise<readonly ObjectOperation[]>
}

const clientsCount = 6
/**
 * Clients switch to new names at this interval, because a long history for one name is expensive to
 * check.
 */
const namesMs = 500
const untriedMsMax = 10_000
const pauseMs = 20

/** Runs concurrent clients until they are stopped. `ask` must not reject when a manager fails. */
export function recordClients(
  ask: (name: string, act: Act) => Promise<Answer>,
  seed: number,
): Recording {
  const operations: ObjectOperation[] = []
  const over = new AbortController()
  const dice = makeDice(numberedRandom(seed))
  const work = async (client: ObjectClient): Promise<void> => {
    while (!over.signal.aborted) {
      const begin = performance.now()
      const name = `o${Math.floor(begin / namesMs)}-${dice.whole(1, 2)}`
      const act = client.decide(name)
      let outcome = await ask(name, act)
      while (outcome === 'untried' && performance.now() - begin < untriedMsMax) {
        await sleep(pauseMs)
        outcome = await ask(name, act)
      }
      // No manager accepted the operation, so it is left out of the history.
      if (outcome === 'untried') continue
      operations.push({ name, act, outcome, begin, end: performance.now() })
      client.learn(name, outcome)
    }
  }
  const working = Array.from({ length: clientsCount }, (_, at) =>
    work(new ObjectClient(`c${at}`, dice)),
  )
  return {
    stop: async () => {
      over.abort()
      await Promise.all(working)
      return operations
    },
  }
}
