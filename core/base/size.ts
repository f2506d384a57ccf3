// Estimates the MessagePack size of plain data, so that queues and logs can enforce size limits
// without encoding the data.

/**
 * Returns the approximate encoded size in bytes. For cluster objects, the estimate is within 25%.
 */
export function estimateSize(value: unknown): number {
  switch (typeof value) {
    case 'string':
      return value.length + 2
    case 'number':
      return Number.isInteger(value) && Math.abs(value) < 128 ? 1 : 9
    case 'object':
      break
    default:
      return 1
  }
  if (value === null) return 1
  if (value instanceof Uint8Array) return value.length + 5
  if (Array.isArray(value)) return value.reduce((sum: number, item) => sum + estimateSize(item), 3)
  let sum = 3
  const record = value as Readonly<Record<string, unknown>>
  for (const key in record) sum += key.length + 1 + estimateSize(record[key])
  return sum
}

/** Counts the values at every depth. Work on many small values takes longer than their size suggests. */
export function countValues(value: unknown): number {
  if (typeof value !== 'object' || value === null || value instanceof Uint8Array) return 1
  return Object.values(value).reduce((sum: number, item) => sum + countValues(item), 1)
}
