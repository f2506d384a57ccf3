// Lets the large requests of one key take turns. Each request fits into a small manager's memory, but a
// key could otherwise send any number of them concurrently. Other keys and small requests never wait.

import { createKeyedQueue } from '../../../net/base/keyed-queue.ts'
import type { FoundRoute } from '../http/router.ts'

const smallBytesMax = 64 * 1024
const turns = createKeyedQueue()

/** Returns the route with a handler that waits for its turn before it reads a large body. */
export function takingTurns<Shared>(found: FoundRoute<Shared>, keyId: string): FoundRoute<Shared> {
  const { route, params } = found
  if (route.method !== 'POST') return found
  const handle: typeof route.handle = (call) => {
    const { 'transfer-encoding': chunked, 'content-length': length = 0 } = call.request.headers
    const isSmall = chunked === undefined && Number(length) <= smallBytesMax
    return isSmall ? route.handle(call) : turns.run(keyId, () => route.handle(call))
  }
  return { route: { ...route, handle }, params }
}
