// A stream of JSON values, one a line: events, the progress of an image.

import { CodedError } from '../../core/base/error.ts'
import { readLines } from '../../net/base/streams.ts'

/** A value and the text that it was read from. */
export interface JsonLine<T> {
  readonly text: string
  readonly value: T
}

/** The values of a body as they come. Throws damaged-data for a line that is no JSON. */
export async function* readJsonLines<T>(
  body: AsyncIterable<Uint8Array>,
): AsyncGenerator<JsonLine<T>> {
  for await (const line of readLines(body)) yield parseLine(line.trim())
}

function parseLine<T>(text: string): JsonLine<T> {
  try {
    // As in api.ts, a daemon is trusted to speak its own API.
    return { text, value: JSON.parse(text) as T }
  } catch (cause) {
    throw new CodedError('damaged-data', `not a line of JSON: ${text.slice(0, 80)}`, { cause })
  }
}
