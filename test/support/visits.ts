// Visits: which of many objects some work has read. So a test can say that a change costs what it changes, and not
// what there is, without a clock.

export class Visits {
  readonly #names = new Set<string>()

  /** Stands for the object, and notes the name when one of its fields is read. */
  watch<T extends object>(object: T, name: string): T {
    return new Proxy(object, {
      get: (target, key) => {
        this.#names.add(name)
        return Reflect.get(target, key)
      },
    })
  }

  /** The names noted since the last time, sorted. */
  take(): readonly string[] {
    const names = [...this.#names].sort()
    this.#names.clear()
    return names
  }
}
