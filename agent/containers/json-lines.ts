// Reads the streams of JSON lines that the engine sends for events and for the progress of a pull.

import { CodedError } from '../../core/base/error.ts'
import { type JsonRecord, parseJson, record } from '../../core/base/loose-json.ts'

/** An event has some 500 bytes, and the labels of its container. */
const lineLengthMax = 4 * 1024 * 1024

/**
 * One JSON value a line, as the engine streams events and the progress of a pull. Throws damaged-data for
 * a line that does not end.
 */
export async function* parseJsonLines(body: AsyncIterable<Uint8Array>): AsyncIterable<JsonRecord> {
  const decoder = new TextDecoder()
  let rest = ''
  for await (const chunk of body) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) if (line.trim() !== '') yield record(parseJson(line))
    if (rest.length <= lineLengthMax) continue
    const text = `the engine sends a line of JSON over ${lineLengthMax} letters long`
    throw new CodedError('damaged-data', text)
  }
  if (rest.trim() !== '') yield record(parseJson(rest))
}
