// Forwards the archive of `docker cp` to Docker only when it has arrived completely. Docker deletes each
// destination before it writes the new file, so an interrupted upload would leave a truncated file.

import { type FileHandle, open, unlink } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { partialName } from '../../base/partial-name.ts'
import { spaceAt } from '../../containers/disk-reclaimer.ts'
import type { RequestContext } from '../http/request-context.ts'
import type { EngineProxy } from './engine.ts'
import { passBody, passThrough } from './pass-through.ts'

/** The share of the free space that an archive may use. Its files may need as much again. */
const freeShareMax = 1 / 4

/** Serves PUT /containers/{id}/archive. An archive that cannot be stored in `directory` is streamed. */
export async function passArchive(
  engine: EngineProxy,
  { request, response }: Pick<RequestContext, 'request' | 'response'>,
  directory: string,
): Promise<void> {
  const path = join(directory, partialName())
  const { isBuiltIn } = await engine.requireFacts()
  const file = isBuiltIn ? undefined : await open(path, 'wx+', 0o600).catch(() => undefined)
  if (file === undefined) return await passThrough(engine, request, response)
  try {
    await unlink(path)
    const { freeBytes } = await spaceAt(directory)
    if (request.headers.expect !== undefined) response.writeContinue()
    const body = await holdBack(request, file, freeBytes * freeShareMax)
    // Unlike `passThrough`, this lets Docker finish if the client goes away.
    await passBody(engine, { request, response }, body)
  } catch (error) {
    if (!request.readableAborted) throw error
  } finally {
    await file.close()
  }
}

/** Stores the body until its end, the limit or a failed write, and then returns the whole body. */
async function holdBack(
  request: IncomingMessage,
  file: FileHandle,
  bytesMax: number,
): Promise<Readable> {
  let storedBytes = 0
  let unstored: Buffer | undefined
  for await (const bytes of request.iterator({ destroyOnReturn: false })) {
    noteBuffer(bytes.length)
    const fits = storedBytes + bytes.length <= bytesMax
    const written = fits ? await file.write(bytes).catch(() => undefined) : undefined
    if (written?.bytesWritten !== bytes.length) {
      unstored = bytes
      break
    }
    storedBytes += bytes.length
  }
  async function* replay(): AsyncGenerator<Buffer> {
    // The stream closes the file at its end, which frees the space for the rest of the archive.
    if (storedBytes > 0) yield* file.createReadStream({ start: 0, end: storedBytes - 1 })
    if (unstored === undefined) return
    yield unstored
    yield* request.iterator({ destroyOnReturn: false })
  }
  return Readable.from(replay())
}
