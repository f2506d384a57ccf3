// Requests images for a simulated worker (worker-crowd.program.ts) as a box of a metered cluster does. The
// requests are those of agent/peers/node-images.ts, but the worker stores nothing and applies no delta. It
// pretends to have all layers of its first image, and downloads the deltas of each later image.

import { createHash } from 'node:crypto'
import { digestOf } from '../../../agent/base/sha256.ts'
import { parseImageDocument } from '../../../agent/containers/images/image-config.ts'
import { architectureName } from '../../../agent/containers/images/platform.ts'
import {
  answers,
  contentOf,
  type HeldImage,
  imageKind,
  proofOf,
  readText,
} from '../../../agent/peers/image-streams.ts'
import { present } from '../../../core/base/assert.ts'
import { formatImage, parseImage } from '../../../core/spec/image.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'

export interface ReceivedDelta {
  readonly sizeBytes: number
  readonly digest: string
}

/** Returns a function that requests an image from the manager to which `open` leads. */
export function createImageRequester(
  open: (kind: string, header: object) => Promise<MuxStream>,
): (name: string) => Promise<readonly ReceivedDelta[]> {
  const held: HeldImage[] = []
  const layers = new Set<string>()
  const ask = async (header: object, answer: number) => {
    const stream = await open(imageKind, header)
    const first = await stream.read()
    if (first?.[0] !== answer) throw new Error(`the manager refused ${JSON.stringify(header)}`)
    return { stream, content: contentOf({ stream, head: first.subarray(1) }, undefined) }
  }
  const receive = async (image: string, layer: string): Promise<ReceivedDelta> => {
    const { stream, content } = await ask({ image, layer, offset: 0, held }, answers.delta)
    const hash = createHash('sha256')
    let sizeBytes = 0
    for await (const bytes of content) {
      hash.update(bytes)
      sizeBytes += bytes.length
    }
    stream.reset()
    return { sizeBytes, digest: hash.digest('hex') }
  }
  return async (name) => {
    const { tag: _, ...pinned } = present(parseImage(name), 'an image')
    const request = { image: formatImage(pinned), isByLayer: true, pullFor: architectureName() }
    const pull = await ask(request, answers.pull)
    await pull.stream.write(Uint8Array.of(answers.pull))
    const digest = present(/sha256:\w+/.exec(await readText(pull.content))?.[0], 'a digest')
    pull.stream.reset()
    const image = formatImage({ ...pinned, digest })
    const offer = await ask({ image, isByLayer: true }, answers.layers)
    await offer.stream.write(Uint8Array.of(answers.layers))
    const config = Buffer.from(JSON.parse(await readText(offer.content)).config, 'base64')
    const deltas: ReceivedDelta[] = []
    for (const layer of parseImageDocument(config.toString()).diffIds) {
      if (held.length > 0 && !layers.has(layer)) deltas.push(await receive(image, layer))
      layers.add(layer)
    }
    offer.stream.reset()
    held.push({ id: digestOf(config), proof: proofOf(config) })
    return deltas
  }
}
