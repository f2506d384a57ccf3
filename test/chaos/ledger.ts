// Records the writes of all clients, to find acknowledged writes that were lost. A write sets a key,
// such as "replicas of web", to a value. A write that was not acknowledged may or may not have taken
// effect, so a key can have several allowed values.

/** The value of a key that does not exist. */
export const absent = 'absent'
export const present = 'present'

export interface Audit {
  /** The number of acknowledged writes that no earlier audit has checked. */
  readonly checked: number
  readonly losses: readonly string[]
}

export class Ledger {
  readonly #allowed = new Map<string, Set<string>>()
  readonly #unchecked = new Set<string>()

  /** Calls `send`, which reports whether the write was acknowledged. */
  async write(key: string, value: string, send: () => Promise<boolean>): Promise<void> {
    this.#allowed.get(key)?.add(value)
    if (!(await send())) return
    this.#allowed.set(key, new Set([value]))
    this.#unchecked.add(key)
  }

  /**
   * Compares the writes that were acknowledged before this call with the values that `read` returns.
   * During the call, clients may write only to new keys.
   */
  async audit(read: () => Promise<ReadonlyMap<string, string>>): Promise<Audit> {
    const expected = [...this.#allowed]
    const found = await read()
    const losses = expected.flatMap(([key, allowed]) => {
      const value = found.get(key) ?? absent
      return allowed.has(value)
        ? []
        : [`${key} is ${value} instead of ${[...allowed].join(' or ')}`]
    })
    return { checked: expected.filter(([key]) => this.#unchecked.delete(key)).length, losses }
  }
}
