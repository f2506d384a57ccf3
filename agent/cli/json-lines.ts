// Reads a stream that has one JSON value per line, such as events or the progress of an image pull.

import { CodedError } from '../../core/base/error.ts'
import { readLines } from '../../net/base/streams.ts'

/** A parsed value together with its source text. */
export interface JsonLine<T> {
  readonly text: string
  readonly value: T
}

/**
 * Yields the values of a response body as they arrive. Throws `damaged-data` if a line is not valid
 * JSON.
 */
export async function* readJsonLines<T>(
  body: AsyncIterable<Uint8Array>,
): AsyncGenerator<JsonLine<T>> {
  for await (const line of readLines(body)) yield parseLine(line.trim())
}

function parseLine<T>(text: string): JsonLine<T> {
  try {
    // As in api.ts, the JSON is not validated because the daemon is trusted to follow its own API.
    return { text, value: JSON.parse(text) as T }
  } catch (cause) {
    throw new CodedError(
      'damaged-data',
      `the response contains a line that is not JSON: ${text.slice(0, 80)}`,
      { cause },
    )
  }
}
