// Overlaps the requests for many small files, each of which may take a long round trip.

const requestsMax = 16
const pendingBytesMax = 1024 * 1024

/** Yields each item with the result of `read`, in the order of the items. */
export async function* readAhead<Item extends { readonly sizeBytes: number }, Result>(
  items: Iterable<Item>,
  read: (item: Item) => Promise<Result>,
): AsyncGenerator<readonly [Item, Result], void> {
  const pending: (readonly [Item, Promise<Result>])[] = []
  let pendingBytes = 0
  for (const item of items) {
    pendingBytes += item.sizeBytes
    while (pending.length === requestsMax || pendingBytes > pendingBytesMax) {
      const oldest = pending.shift()
      if (oldest === undefined) break
      pendingBytes -= oldest[0].sizeBytes
      yield [oldest[0], await oldest[1]]
    }
    const result = read(item)
    // The error is thrown when the item has its turn.
    result.catch(() => undefined)
    pending.push([item, result])
  }
  for (const [item, result] of pending) yield [item, await result]
}
