// Checks that data can be written to the log. The encoder makes the same checks (net/wire/codec.ts), but by
// then Raft has accepted the entry, and a failure must end the manager.

/** Reports whether the value has only plain data and well-formed text. */
export function isStorable(value: unknown): boolean {
  if (typeof value === 'string') return value.isWellFormed()
  if (typeof value !== 'object') return typeof value === 'number' || typeof value === 'boolean'
  if (value === null || value instanceof Uint8Array) return true
  if (Array.isArray(value)) return value.every(isStorable)
  if ((Object.getPrototypeOf(value) ?? Object.prototype) !== Object.prototype) return false
  const record = value as Readonly<Record<string, unknown>>
  for (const key in record) {
    if (key === '__proto__' || !key.isWellFormed()) return false
    if (record[key] !== undefined && !isStorable(record[key])) return false
  }
  return true
}
