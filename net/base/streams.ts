// Reads byte streams into a buffer, into a string or line by line. If a function stops reading a
// Node stream early, the stream is destroyed, because Node destroys a stream when the iteration
// over it ends.

/** A limit on the size of the input, and the error to throw when the input exceeds it. */
export interface SizeLimit {
  /** The unit is bytes, except in `readLines`, which counts characters. */
  readonly sizeMax: number
  readonly error: () => Error
}

/** Reads the first `sizeBytes` bytes of the source, or all of a shorter source. */
export async function readPrefix(
  source: AsyncIterable<Uint8Array>,
  sizeBytes = Number.POSITIVE_INFINITY,
): Promise<Buffer> {
  const chunks: Uint8Array[] = []
  let totalBytes = 0
  for await (const chunk of source) {
    chunks.push(chunk)
    totalBytes += chunk.length
    if (totalBytes >= sizeBytes) break
  }
  return Buffer.concat(chunks, Math.min(totalBytes, sizeBytes))
}

/** Reads the source to its end. Throws the limit's error as soon as the source exceeds the limit. */
export async function readBytes(
  source: AsyncIterable<Uint8Array>,
  limit?: SizeLimit,
): Promise<Buffer> {
  const bytes = await readPrefix(source, (limit?.sizeMax ?? Number.POSITIVE_INFINITY) + 1)
  if (limit !== undefined && bytes.length > limit.sizeMax) throw limit.error()
  return bytes
}

/** Reads the source as `readBytes` does, and decodes it as UTF-8. */
export async function readText(
  source: AsyncIterable<Uint8Array>,
  limit?: SizeLimit,
): Promise<string> {
  return (await readBytes(source, limit)).toString('utf8')
}

/**
 * Yields the lines of a UTF-8 stream without their line feeds, and skips blank lines. The last line
 * needs no line feed. `limit` is the maximum size of an incomplete line that is buffered until the
 * next chunk arrives.
 */
export async function* readLines(
  source: AsyncIterable<Uint8Array>,
  limit?: SizeLimit,
): AsyncGenerator<string> {
  const decoder = new TextDecoder()
  let rest = ''
  for await (const chunk of source) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) if (line.trim() !== '') yield line
    if (limit !== undefined && rest.length > limit.sizeMax) throw limit.error()
  }
  if (rest.trim() !== '') yield rest
}
