// Pins an image tag to its current digest, so that all nodes run the same image. Clients that use
// API version 1.30 or later pin the tag themselves through GET /distribution. The agent pins the
// tag only for older clients.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, record } from '../../../core/base/loose-json.ts'
import { padAuth } from '../../../core/spec/registry-login.ts'
import type { ApiContext } from '../cluster-context.ts'
import type { EngineProxy } from './engine.ts'

export interface Pinned {
  /** `name:tag@sha256:...`, or the original reference if the digest could not be resolved. */
  readonly image: string
  readonly warnings: readonly string[]
}

/** The engine may have to contact both a token service and the registry, over a slow link. */
export const registryTimeoutMs = 30_000
/** The timeout for a lookup in the engine's local image store. */
const localTimeoutMs = 2_000

/**
 * Resolves the image's tag by querying the registry through the engine. A failure produces a
 * warning, not an error.
 */
export async function pinImage(
  api: Pick<ApiContext, 'engine' | 'lookUpImage'>,
  asked: {
    readonly image: string
    readonly registryAuth: string | undefined
    readonly signal: AbortSignal
  },
): Promise<Pinned> {
  const { image } = asked
  if (image === '' || image.includes('@')) return { image, warnings: [] }
  const digest = await askDigest(api, asked)
  return digest === undefined
    ? { image, warnings: [formatDigestWarning(image)] }
    : { image: `${withTag(image)}@${digest}`, warnings: [] }
}

async function askDigest(
  { engine, lookUpImage }: Pick<ApiContext, 'engine' | 'lookUpImage'>,
  asked: {
    readonly image: string
    readonly registryAuth: string | undefined
    readonly signal: AbortSignal
  },
): Promise<string | undefined> {
  const { image, registryAuth: auth, signal } = asked
  try {
    const request = {
      path: `/distribution/${encodeURI(image)}/json`,
      headers: auth === undefined ? {} : { 'X-Registry-Auth': padAuth(auth) },
      timeoutMs: registryTimeoutMs,
    }
    const found =
      (await lookUpImage?.(image, { auth, signal })) ??
      (await engine.json({ signal }, request)).json
    const { digest } = record(record(found)['Descriptor'])
    return typeof digest === 'string' ? digest : undefined
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  }
}

/** Returns the ID of an image that `inspectLocalImage` has found. */
export function imageIdOf({ Id: id }: JsonRecord): string | undefined {
  return typeof id === 'string' && /^sha256:[a-f0-9]{64}$/.test(id) ? id : undefined
}

/** Inspects an image on this node. Returns an empty object if the image is absent or the lookup fails. */
export async function inspectLocalImage(
  engine: EngineProxy,
  asked: { readonly image: string; readonly signal: AbortSignal },
): Promise<JsonRecord> {
  if (engine.socketPath === undefined) return {}
  try {
    const answer = await engine.json(
      { signal: asked.signal },
      {
        path: `/images/${encodeURIComponent(asked.image)}/json`,
        timeoutMs: localTimeoutMs,
      },
    )
    return answer.status === 200 ? record(answer.json) : {}
  } catch (error) {
    if (error instanceof CodedError) return {}
    throw error
  }
}

/**
 * Appends ":latest" if the image has no tag. A colon before the last slash introduces a port, not a
 * tag.
 */
export function withTag(image: string): string {
  return image.slice(image.lastIndexOf('/') + 1).includes(':') ? image : `${image}:latest`
}

/** Returns Docker's warning for a digest that could not be resolved. */
function formatDigestWarning(image: string): string {
  return `image ${image} could not be accessed on a registry to record\nits digest. Each node will access ${image} independently,\npossibly leading to different nodes running different\nversions of the image.\n`
}
