// Records which objects an operation reads. A test can then check, without measuring time, that the
// cost of a change depends on the size of the change and not on the total number of objects.

export class Visits {
  readonly #names = new Set<string>()

  /** Returns a proxy for the object that records `name` whenever a field is read. */
  watch<T extends object>(object: T, name: string): T {
    return new Proxy(object, {
      get: (target, key) => {
        this.#names.add(name)
        return Reflect.get(target, key)
      },
    })
  }

  /** Returns the names recorded since the previous call, sorted. */
  take(): readonly string[] {
    const names = [...this.#names].sort()
    this.#names.clear()
    return names
  }
}
