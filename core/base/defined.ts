// With `exactOptionalPropertyTypes`, an optional field may be absent but not `undefined`. Spread the
// result of `defined` into an object literal to leave out the fields that have no value.

/** Returns a copy of the object without its undefined fields. Null, zero and '' are kept. */
export function defined<T extends object>(
  fields: T,
): { [K in keyof T]?: Exclude<T[K], undefined> } {
  const present: Partial<T> = {}
  for (const key in fields) if (fields[key] !== undefined) present[key] = fields[key]
  return present as { [K in keyof T]?: Exclude<T[K], undefined> }
}
