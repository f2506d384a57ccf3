// A node's side of the transfer of deltas (delta-sender.ts). Only a manager may send one, because a delta can
// copy any file of this node's images into a layer, which this node may then pass on.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import { collectEagerly } from '../../net/native/gc-pressure.ts'
import { optimizeHotLoops } from '../base/small-machine.ts'
import { readBase } from '../containers/images/delta/delta-format.ts'
import { type Arrival, readDelta } from '../containers/images/delta/delta-reader.ts'
import type { UnpackedLayers } from '../containers/neighbor-images.ts'
import { digestBytes, type HeldImage, heldImagesMax, proofOf } from './image-streams.ts'

/**
 * Yields the archive from `offset` on, for a response that consists of the base's digest and the delta.
 * Throws `not-found` or `damaged-data` for any fault except those of the stream.
 */
export async function* applyResponse(
  layers: UnpackedLayers,
  response: AsyncGenerator<Uint8Array, undefined>,
  {
    offset,
    arrival,
    onBytes,
  }: { readonly offset: number; readonly arrival: Arrival; readonly onBytes: () => void },
): AsyncGenerator<Uint8Array> {
  let head = Buffer.alloc(0)
  while (head.length < digestBytes) {
    const { value } = await response.next()
    if (value === undefined) return
    head = Buffer.concat([head, value])
  }
  // The base is not protected from removal, because a small disk may need its space more than the delta.
  const directory = layers.directoryOf(head.toString('latin1', 0, digestBytes))
  const base = await readBase(directory).catch((error: unknown) => {
    throw new CodedError('damaged-data', `the old layer is unreadable: ${reasonOf(error)}`)
  })
  async function* delta(): AsyncGenerator<Uint8Array> {
    yield head.subarray(digestBytes)
    for await (const bytes of response) {
      yield bytes
      onBytes()
    }
  }
  const [stopCollecting, stopOptimizing] = [collectEagerly(), optimizeHotLoops()]
  try {
    yield* readDelta(base, delta(), offset, arrival)
  } finally {
    stopCollecting()
    stopOptimizing()
  }
}

/** Returns the images from which this node could rebuild a layer. */
export async function findHeldImages(layers: UnpackedLayers): Promise<readonly HeldImage[]> {
  const held: HeldImage[] = []
  for (const id of layers.recentImages().slice(0, heldImagesMax)) {
    const image = await layers.describe(id).catch(() => undefined)
    if (image !== undefined) held.push({ id, proof: proofOf(image.source) })
  }
  return held
}
