// Copies the manifests of an image between nodes, without its layers. See node-images.ts for the
// protocol. The documents are verified against their digests, so any node may supply them.

import { CodedError } from '../../core/base/error.ts'
import { parseJson } from '../../core/base/loose-json.ts'
import type { ImageReference } from '../../core/spec/image.ts'
import { list, refine, type Schema, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { chainLengthMax } from '../containers/images/manifest-chain.ts'
import type { ManifestStore } from '../containers/images/manifest-store.ts'
import { answers, contentOf, descriptionBytesMax, readText } from './image-streams.ts'

export const manifestList: Schema<readonly Uint8Array[]> = list(
  refine(text(descriptionBytesMax), (encoded) => Buffer.from(encoded, 'base64')),
  chainLengthMax,
)

export function encodeManifests(documents: readonly Uint8Array[]): readonly string[] {
  return documents.map((bytes) => Buffer.from(bytes).toString('base64'))
}

/** Writes the part of the image's chain that this node has. */
export async function sendManifests(
  stream: MuxStream,
  manifests: ManifestStore,
  { image, architecture }: { readonly image: ImageReference; readonly architecture: string },
): Promise<void> {
  const { documents } = await manifests.follow(image.digest ?? '', { architecture })
  const json = Buffer.from(JSON.stringify(encodeManifests(documents)))
  await stream.write(Buffer.concat([Uint8Array.of(answers.manifests), json]))
}

/** Reads a node's unverified response, and closes the stream. */
export async function receiveManifests(
  stream: MuxStream,
  signal: AbortSignal,
): Promise<readonly Uint8Array[]> {
  const giveUp = (): void => stream.reset()
  signal.addEventListener('abort', giveUp, { once: true })
  try {
    signal.throwIfAborted()
    const first = await stream.read()
    if (first?.[0] !== answers.manifests) {
      throw new CodedError('not-supported', 'the node does not send manifests')
    }
    const json = await readText(contentOf({ stream, head: first.subarray(1) }, undefined))
    return manifestList(parseJson(json), 'manifests')
  } finally {
    signal.removeEventListener('abort', giveUp)
    stream.reset()
  }
}
