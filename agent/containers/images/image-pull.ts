// A pull, up to where the store takes over: from a name to a configuration, and to layers that can be
// fetched. Blobs are fetched into files under their digest, so that the next pull finds what this one
// has left, and two images that share a blob share the work.

import { rm } from 'node:fs/promises'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { list, number, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { formatImage, type ImageReference } from '../../../core/spec/image.ts'
import { parseRegistryAuth, registryOf } from '../../../core/spec/registry-login.ts'
import type { IncomingImage, LayerSource, ProgressOptions } from './incoming-image.ts'
import {
  checkPlatform,
  choosePlatform,
  type ImagePlatform,
  isIndex,
  platformOf,
} from './platform.ts'
import type { Descriptor } from './registry/registry-answers.ts'
import type { Manifest, RegistryClient } from './registry/registry-client.ts'
import type { Access } from './registry/registry-tokens.ts'
import { checkRoom } from './spool.ts'

export interface PullPlan extends ProgressOptions {
  readonly image: ImageReference
  readonly auth?: string
  /** Absent: that of this machine. */
  readonly platform?: ImagePlatform
  /** Folder for blobs that have not come in full. */
  readonly partial: string
}

const digestPattern = /^sha256:[a-f0-9]{64}$/
/** Progress is reported after so many bytes: more often, nobody could read it. */
const progressBytes = 512 * 1024

/** Asks the registry what the image is. Layers are fetched when the store wants them. */
export async function findInRegistry(
  registry: RegistryClient,
  plan: PullPlan,
): Promise<Omit<IncomingImage, 'isKept'>> {
  const { image, signal } = plan
  const access = { credentials: parseRegistryAuth(plan.auth), signal }
  const name = image.digest ?? image.tag ?? 'latest'
  const named = await registry.manifest(image, name, access)
  const manifest = await forThisMachine(registry, plan, { named, access })
  const source = await registry.document(image, descriptorOf(manifest.json['config']), access)
  if (plan.platform !== undefined) {
    const config = parseJson(Buffer.from(source).toString('utf8'))
    checkPlatform(formatImage(image), platformOf({ platform: config }), plan.platform)
  }
  const byDigest = formatImage({ ...image, digest: named.digest })
  const layers = list(manifest.json['layers']).map(descriptorOf)
  return {
    source,
    layers: layers.map((blob) => layerSource(registry, plan, { blob, access })),
    references: image.digest === undefined ? [formatImage(image), byDigest] : [byDigest],
  }
}

/** The name by digest of what a tag stands for now; undefined if the registry does not say. */
export async function findDigest(
  registry: RegistryClient,
  { image, auth, signal }: Pick<PullPlan, 'image' | 'auth' | 'signal'>,
): Promise<string | undefined> {
  const access = { credentials: parseRegistryAuth(auth), signal }
  const digest = await registry.digestOf(image, image.tag ?? 'latest', access)
  return digest === undefined ? undefined : formatImage({ ...image, digest })
}

/** What a registry says of a name, before anything is fetched. */
export interface RemoteImage {
  readonly digest: string
  readonly mediaType: string
  readonly sizeBytes: number
  readonly platforms: readonly ImagePlatform[]
}

/** Asks the registry which image a name is, and for which machines. */
export async function lookInRegistry(
  registry: RegistryClient,
  plan: Pick<PullPlan, 'image' | 'auth' | 'signal'>,
): Promise<RemoteImage> {
  const { image, signal } = plan
  const access = { credentials: parseRegistryAuth(plan.auth), signal }
  const name = image.digest ?? image.tag ?? 'latest'
  const { digest, mediaType, bytes, json } = await registry.manifest(image, name, access)
  const platformsOf = async (): Promise<readonly ImagePlatform[]> => {
    if (isIndex(json)) return list(json['manifests']).map((row) => platformOf(record(row)))
    const source = await registry.document(image, descriptorOf(json['config']), access)
    const config = record(parseJson(Buffer.from(source).toString('utf8')))
    return [platformOf({ platform: config })]
  }
  return { digest, mediaType, sizeBytes: bytes.length, platforms: await platformsOf() }
}

/**
 * Gives the identity token that may be kept in place of the password, or ''. Throws unauthenticated, in Docker's
 * words, if the registry does not take the login.
 */
export async function logInToRegistry(
  registry: RegistryClient,
  server: string,
  { auth, signal }: { readonly auth: string; readonly signal: AbortSignal },
): Promise<string> {
  const domain = registryOf(server)
  const credentials = parseRegistryAuth(auth)
  try {
    return await registry.logIn(domain, { credentials, signal })
  } catch (cause) {
    if (!hasCode(cause, 'unauthenticated', 'not-found')) throw cause
    const text = 'unauthorized: incorrect username or password'
    throw new CodedError('unauthenticated', `login attempt to ${domain}: ${text}`, { cause })
  }
}

async function forThisMachine(
  registry: RegistryClient,
  { image, platform }: PullPlan,
  { named, access }: { readonly named: Manifest; readonly access: Access },
): Promise<Manifest> {
  if (!isIndex(named.json)) return named
  const manifest = await registry.manifest(
    image,
    choosePlatform(named.json, platform).digest,
    access,
  )
  if (!isIndex(manifest.json)) return manifest
  throw new CodedError('not-supported', `${formatImage(image)} is an index of indexes`)
}

function descriptorOf(value: unknown): Descriptor {
  const [digest, size] = [text(record(value)['digest']), number(record(value)['size'])]
  if (digestPattern.test(digest) && Number.isSafeInteger(size) && size >= 0) return { digest, size }
  throw new CodedError(
    'invalid-argument',
    `the image's manifest names a blob as ${JSON.stringify(value)}: a digest of sha256 and a size are needed`,
  )
}

function layerSource(
  registry: RegistryClient,
  { image, partial, onProgress }: PullPlan,
  { blob, access }: { readonly blob: Descriptor; readonly access: Access },
): LayerSource {
  const layer = blob.digest.slice(7, 19)
  const path = `${partial}/${blob.digest.slice(7)}`
  return {
    name: layer,
    fetch: async (signal) => {
      let reportedBytes = 0
      const onBytes = (currentBytes: number): void => {
        if (currentBytes - reportedBytes < progressBytes && currentBytes < blob.size) return
        reportedBytes = currentBytes
        onProgress?.({ layer, status: 'Downloading', currentBytes, totalBytes: blob.size })
      }
      onProgress?.({ layer, status: 'Pulling fs layer' })
      await checkRoom(partial, blob.size)
      await registry.download(image, blob, { ...access, signal, path, onBytes })
      onProgress?.({ layer, status: 'Download complete' })
      return { path, offset: 0, size: blob.size }
    },
    done: () => rm(path, { force: true }),
  }
}
