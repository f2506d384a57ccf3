// Follows the digests that connect a pinned image to its content. Each document is named by its own
// hash, so the chain is proof regardless of who supplied the documents.
//
//   pinned digest --> index --> manifest for one architecture --> configuration --> layers
//
// The chain ends at the digest of the configuration, which is the image ID. The configuration lists
// the digests of the uncompressed layers, and every layer is verified against that list.

import { hasCode } from '../../../core/base/error.ts'
import { type JsonRecord, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { digestOf } from '../../base/sha256.ts'
import { choosePlatform, type ImagePlatform, isIndex } from './platform.ts'

/** `documents` are the verified documents, starting with the one that has the pinned digest. */
export type ManifestChain = { readonly documents: readonly Uint8Array[] } & (
  | { readonly type: 'complete'; readonly imageId: string }
  | { readonly type: 'incomplete'; readonly missingDigest: string }
  /** The index has no image for the architecture. */
  | { readonly type: 'other-platform' }
)

/** The size limit of a manifest or an index, as in containerd and the reference registry. */
export const manifestBytesMax = 4 * 1024 * 1024
/** Image builders nest at most one index inside another. */
export const chainLengthMax = 3

/** Follows the chain as far as `read` supplies documents. It need not verify them. */
export async function followManifests(
  digest: string,
  architecture: string,
  read: (digest: string) => Promise<Uint8Array | undefined>,
): Promise<ManifestChain> {
  const documents: Uint8Array[] = []
  for (let next = digest; documents.length < chainLengthMax; ) {
    const bytes = await read(next)
    const json = bytes && parseManifest(bytes, next)
    if (bytes === undefined || json === undefined) {
      return { type: 'incomplete', documents, missingDigest: next }
    }
    documents.push(bytes)
    if (!isIndex(json)) {
      return { type: 'complete', documents, imageId: text(record(json['config'])['digest']) }
    }
    try {
      next = choosePlatform(json, architecture).digest
    } catch (error) {
      if (!hasCode(error, 'not-found')) throw error
      break
    }
  }
  return { type: 'other-platform', documents }
}

/** Returns the digest that an index lists for a platform, or undefined if the document lists none. */
export function digestInIndex(
  document: Uint8Array | undefined,
  platform: ImagePlatform,
): string | undefined {
  try {
    return (
      document &&
      choosePlatform(record(parseJson(Buffer.from(document).toString())), platform).digest
    )
  } catch (error) {
    if (hasCode(error, 'not-found')) return undefined
    throw error
  }
}

/** Reports whether the chain ends at this image. */
export function isProofOf(chain: ManifestChain | undefined, imageId: string): boolean {
  return chain?.type === 'complete' && chain.imageId === imageId
}

/** Returns undefined unless the bytes are a manifest or an index, and have this digest. */
export function parseManifest(bytes: Uint8Array, digest: string): JsonRecord | undefined {
  if (digestOf(bytes) !== digest) return undefined
  const json = record(parseJson(Buffer.from(bytes).toString('utf8')))
  return json['schemaVersion'] === 2 ? json : undefined
}
