// Reads the streams of JSON lines that the engine sends for events and for the progress of a pull.

import { CodedError } from '../../core/base/error.ts'
import { type JsonRecord, parseJson, record } from '../../core/base/loose-json.ts'
import { readLines } from '../../net/base/streams.ts'

/** The limit on line length. An event has about 500 bytes plus the labels of its container. */
const lineLengthMax = 4 * 1024 * 1024

/** Yields the JSON object on each line. Throws `damaged-data` for a line that is too long. */
export async function* parseJsonLines(body: AsyncIterable<Uint8Array>): AsyncIterable<JsonRecord> {
  const error = (): Error =>
    new CodedError(
      'damaged-data',
      `Docker sent a JSON line of more than ${lineLengthMax} characters`,
    )
  for await (const line of readLines(body, { sizeMax: lineLengthMax, error })) {
    yield record(parseJson(line))
  }
}
