// A plain object inherits members such as `constructor`, so `table[key]` can return a function that
// its type does not mention. Use `lookUp` whenever a user or another program has chosen the key.

/** Returns the table's own value for the key. */
export function lookUp<T>(
  table: Readonly<Record<string, T>> | undefined,
  key: string,
): T | undefined {
  return table !== undefined && Object.hasOwn(table, key) ? table[key] : undefined
}
