// Performs the part of a pull that contacts the registry. It resolves an image name to a
// configuration and a list of layers that the store can fetch. Blobs are downloaded to files that
// are named by digest. An interrupted pull can therefore resume, and a blob that two images share
// is downloaded only once.

import { rm } from 'node:fs/promises'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import {
  type JsonRecord,
  list,
  number,
  parseJson,
  record,
  text,
} from '../../../core/base/loose-json.ts'
import { formatImage, type ImageReference } from '../../../core/spec/image.ts'
import { parseRegistryAuth, registryOf } from '../../../core/spec/registry-login.ts'
import type { IncomingImage, LayerSource, ProgressOptions } from './incoming-image.ts'
import { holdPartial } from './partial-layer.ts'
import {
  checkPlatform,
  choosePlatform,
  type ImagePlatform,
  isIndex,
  platformOf,
} from './platform.ts'
import type { Manifest, RegistryClient } from './registry/registry-client.ts'
import type { Descriptor } from './registry/registry-responses.ts'
import type { Access } from './registry/registry-tokens.ts'
import { checkFreeSpace } from './spool.ts'

export interface PullPlan extends ProgressOptions {
  readonly image: ImageReference
  readonly auth?: string
  /** The platform to pull. The default is this machine's platform. */
  readonly platform?: ImagePlatform
  /** The directory for incomplete downloads. */
  readonly partial: string
}

const digestPattern = /^sha256:[a-f0-9]{64}$/
/** The number of bytes between progress reports. */
const progressBytes = 128 * 1024

/**
 * Fetches the manifest and configuration of an image. Layers are downloaded later, when the store
 * requests them.
 */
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

/**
 * Resolves a tag to an image reference with a digest. Returns undefined if the registry does not
 * report the digest.
 */
export async function findDigest(
  registry: RegistryClient,
  { image, auth, signal }: Pick<PullPlan, 'image' | 'auth' | 'signal'>,
): Promise<string | undefined> {
  const access = { credentials: parseRegistryAuth(auth), signal }
  const digest = await registry.digestOf(image, image.tag ?? 'latest', access)
  return digest === undefined ? undefined : formatImage({ ...image, digest })
}

/** The registry's description of an image that has not been pulled. */
export interface RemoteImage {
  readonly digest: string
  readonly mediaType: string
  readonly sizeBytes: number
  readonly platforms: readonly ImagePlatform[]
  /** The objects that describe the platforms, as the image's builder wrote them. */
  readonly platformFields: readonly JsonRecord[]
}

/** Queries the registry for the digest and platforms of an image. */
export async function describeRemoteImage(
  registry: RegistryClient,
  plan: Pick<PullPlan, 'image' | 'auth' | 'signal'>,
): Promise<RemoteImage> {
  const { image, signal } = plan
  const access = { credentials: parseRegistryAuth(plan.auth), signal }
  const name = image.digest ?? image.tag ?? 'latest'
  const { digest, mediaType, bytes, json } = await registry.currentManifest(image, name, access)
  const fieldsOf = async (): Promise<readonly unknown[]> => {
    if (isIndex(json)) return list(json['manifests']).map((row) => record(row)['platform'])
    const source = await registry.document(image, descriptorOf(json['config']), access)
    return [parseJson(Buffer.from(source).toString('utf8'))]
  }
  const platformFields = (await fieldsOf()).map(record)
  const platforms = platformFields.map((platform) => platformOf({ platform }))
  return { digest, mediaType, sizeBytes: bytes.length, platforms, platformFields }
}

/** Returns the configuration of an image, without downloading its layers. */
export async function findConfig(
  registry: RegistryClient,
  plan: Pick<PullPlan, 'image' | 'auth' | 'signal'>,
): Promise<JsonRecord> {
  const { image, signal } = plan
  const access = { credentials: parseRegistryAuth(plan.auth), signal }
  const named = await registry.manifest(image, image.digest ?? image.tag ?? 'latest', access)
  // The image need not have this machine's platform.
  const platforms = list(named.json['manifests']).map((row) => platformOf(record(row)))
  const platform = platforms.find(({ os }) => os === 'linux')
  const { json } = await forThisMachine(
    registry,
    { image, ...defined({ platform }) },
    { named, access },
  )
  const source = await registry.document(image, descriptorOf(json['config']), access)
  return record(parseJson(Buffer.from(source).toString('utf8')))
}

/**
 * Logs in to a registry. Returns an identity token that can be stored instead of the password, or
 * '' if there is none. Throws `unauthenticated` with Docker's message if the registry rejects the
 * credentials.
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
  { image, platform }: Pick<PullPlan, 'image' | 'platform'>,
  { named, access }: { readonly named: Manifest; readonly access: Access },
): Promise<Manifest> {
  if (!isIndex(named.json)) return named
  const manifest = await registry.manifest(
    image,
    choosePlatform(named.json, platform).digest,
    access,
  )
  if (!isIndex(manifest.json)) return manifest
  throw new CodedError(
    'not-supported',
    `${formatImage(image)} has nested image indexes, which are not supported`,
  )
}

function descriptorOf(value: unknown): Descriptor {
  const [digest, size] = [text(record(value)['digest']), number(record(value)['size'])]
  if (digestPattern.test(digest) && Number.isSafeInteger(size) && size >= 0) return { digest, size }
  throw new CodedError(
    'invalid-argument',
    `the image manifest contains the invalid blob descriptor ${JSON.stringify(value)}: a sha256 digest and a size are required`,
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
    downloadBytes: blob.size,
    fetch: async (signal) => {
      let reportedBytes = 0
      const onBytes = (currentBytes: number): void => {
        if (currentBytes - reportedBytes < progressBytes && currentBytes < blob.size) return
        reportedBytes = currentBytes
        onProgress?.({ layer, status: 'Downloading', currentBytes, totalBytes: blob.size })
      }
      await checkFreeSpace(partial, blob.size)
      await registry.download(image, blob, { ...access, signal, path, onBytes })
      onProgress?.({ layer, status: 'Download complete' })
      return { path, offset: 0, size: blob.size }
    },
    hold: () => holdPartial(path),
    done: () => rm(path, { force: true }),
  }
}
