// The simulator's event queue, a binary heap that is ordered by time and then by insertion. Times
// are stored in separate typed arrays, because comparing them takes most of the simulator's CPU
// time.

export interface Queue<T> {
  readonly push: (at: number, item: T) => void
  /** Removes and returns the next event. Afterwards, `time()` returns the time of that event. */
  readonly pop: () => T | undefined
  readonly time: () => number
}

export function makeQueue<T>(): Queue<T> {
  let times = new Float64Array(1024)
  let orders = new Float64Array(1024)
  const items: T[] = []
  let size = 0
  let order = 0
  let now = 0
  const push = (at: number, item: T): void => {
    if (size === times.length) {
      times = grow(times)
      orders = grow(orders)
    }
    const place = order++
    let hole = size++
    // A new event sorts after all events with the same time, so it moves up only past later events.
    while (hole > 0) {
      const above = (hole - 1) >> 1
      const time = times[above] as number
      if (time <= at) break
      times[hole] = time
      orders[hole] = orders[above] as number
      items[hole] = items[above] as T
      hole = above
    }
    times[hole] = at
    orders[hole] = place
    items[hole] = item
  }
  const pop = (): T | undefined => {
    if (size === 0) return undefined
    const first = items[0]
    now = times[0] as number
    size--
    const at = times[size] as number
    const place = orders[size] as number
    const item = items[size] as T
    items.length = size
    if (size === 0) return first
    let hole = 0
    for (;;) {
      let below = 2 * hole + 1
      if (below >= size) break
      let time = times[below] as number
      const right = below + 1
      if (right < size) {
        const other = times[right] as number
        if (
          other < time ||
          (other === time && (orders[right] as number) < (orders[below] as number))
        ) {
          below = right
          time = other
        }
      }
      if (time > at || (time === at && (orders[below] as number) > place)) break
      times[hole] = time
      orders[hole] = orders[below] as number
      items[hole] = items[below] as T
      hole = below
    }
    times[hole] = at
    orders[hole] = place
    items[hole] = item
    return first
  }
  return { push, pop, time: () => now }
}

function grow(array: Float64Array): Float64Array<ArrayBuffer> {
  const larger = new Float64Array(2 * array.length)
  larger.set(array)
  return larger
}
