// Spreads a request's work on a long list over many iterations of the event loop, so that the manager keeps
// sending heartbeats and serving other clients.

import { systemClock } from '../../base/clock.ts'
import { drained } from '../../base/drained.ts'
import { type RequestContext, sendJsonText } from './request-context.ts'

/** A silent leader is replaced after 400 ms, and several requests may take their turns in a row. */
const turnMsMax = 20
/** A longer response is sent in pieces of this size, and so is never in memory as a whole. */
const pieceCharacters = 1024 * 1024

/** Maps the items in order, with pauses for other work. Throws if the client has disconnected. */
export async function mapPaced<Item, Result>(
  call: Pick<RequestContext, 'signal'>,
  items: Iterable<Item>,
  work: (item: Item) => Result | Promise<Result>,
): Promise<Result[]> {
  const results: Result[] = []
  let sinceMs = systemClock.steadyMs()
  for (const item of items) {
    const result = work(item)
    results.push(result instanceof Promise ? await result : result)
    if (systemClock.steadyMs() - sinceMs < turnMsMax) continue
    await systemClock.sleep(0, call.signal)
    sinceMs = systemClock.steadyMs()
  }
  return results
}

/** Responds with a JSON array. `format` returns the JSON text of an item. */
export async function sendList<Item>(
  call: Pick<RequestContext, 'response' | 'signal'>,
  items: readonly Item[],
  format: (item: Item) => string,
): Promise<void> {
  const { response } = call
  let piece = '['
  await mapPaced(call, items.entries(), ([at, item]) => {
    piece += `${at === 0 ? '' : ','}${format(item)}`
    if (piece.length < pieceCharacters) return undefined
    if (!response.headersSent) response.writeHead(200, { 'Content-Type': 'application/json' })
    const hasRoom = response.write(piece)
    piece = ''
    return hasRoom ? undefined : drained(response)
  })
  if (response.headersSent) response.end(`${piece}]\n`)
  else sendJsonText(call, 200, `${piece}]`)
}
