// Selects the right variant of a multi-platform image. Such an image is an index that lists one
// manifest for each platform.

import { CodedError } from '../../../core/base/error.ts'
import { lookUp } from '../../../core/base/look-up.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'

export interface ImagePlatform {
  readonly os: string
  readonly architecture: string
  readonly variant: string
}

/** Returns this machine's architecture as the Go language names it. Images use the same names. */
export function architectureName(): string {
  return process.arch === 'x64' ? 'amd64' : process.arch
}

/** Reports whether the document is an OCI index or a Docker manifest list. */
export function isIndex(document: JsonRecord): boolean {
  return Array.isArray(document['manifests'])
}

/** Parses a platform such as "linux/arm/v7", "linux/amd64" or "arm64". Throws `bad-request`. */
export function parsePlatform(name: string): ImagePlatform {
  const words = name.split('/')
  const [os = '', architecture = '', variant = ''] = words.length === 1 ? ['linux', name] : words
  if (os === 'linux' && /^\w+$/.test(architecture) && words.length <= 3) {
    return platformOf({ platform: { os, architecture, variant } })
  }
  const text = `invalid platform ${JSON.stringify(name)}: expected linux/ARCHITECTURE[/VARIANT]`
  throw new CodedError('bad-request', text)
}

/** Throws `not-found` with Docker's message if the image is for a different platform. */
export function checkPlatform(
  reference: string,
  image: ImagePlatform,
  wanted: ImagePlatform,
): void {
  if (isSame(image, wanted)) return
  const text = `wanted ${formatPlatform(wanted)}, actual: ${formatPlatform(image)}`
  throw new CodedError(
    'not-found',
    `image with reference ${reference} was found but does not match the specified platform: ${text}`,
  )
}

/** Reports whether this machine can run the platform natively, including 32-bit variants. */
export function isOwnPlatform(image: ImagePlatform): boolean {
  // Hand-built images may omit the architecture.
  return image.architecture === '' || ownPlatforms().some((wanted) => isSame(image, wanted))
}

/**
 * Returns the manifest for the requested platform. If no platform is requested, returns the best
 * manifest for an architecture, which defaults to this machine's architecture. Throws `not-found`
 * with a list of the available platforms.
 */
export function choosePlatform(
  index: JsonRecord,
  asked: ImagePlatform | string = architectureName(),
): {
  readonly digest: string
  readonly size: number
} {
  const rows = list(index['manifests']).map(record)
  // If the index has only one entry and that entry has no platform, the entry is used.
  const found =
    (typeof asked === 'string' ? ownPlatforms(asked) : [asked])
      .map((wanted) => rows.find((row) => isSame(platformOf(row), wanted)))
      .find((row) => row !== undefined) ??
    (rows.length === 1 && text(record(rows[0]?.['platform'])['os']) === '' ? rows[0] : undefined)
  if (found === undefined) {
    const all = rows
      .map((row) => formatPlatform(platformOf(row)))
      .filter((name) => !name.startsWith('unknown'))
    // Do not change the wording of this message. core/spec/pull-faults.ts parses it, and so do
    // older releases of Skep.
    throw new CodedError(
      'not-found',
      `no matching manifest for ${typeof asked === 'string' ? `linux/${asked}` : formatPlatform(asked)} in the manifest list entries: there is ${all.join(', ') || 'none'}`,
    )
  }
  const size = found['size']
  return { digest: text(found['digest']), size: typeof size === 'number' ? size : 0 }
}

/** Alternative architecture names that image builders use. containerd recognizes the same names. */
const otherNames: Readonly<Record<string, readonly [architecture: string, variant?: string]>> = {
  x86_64: ['amd64'],
  'x86-64': ['amd64'],
  i386: ['386'],
  i686: ['386'],
  aarch64: ['arm64'],
  armhf: ['arm', 'v7'],
  armel: ['arm', 'v6'],
}

export function platformOf(row: JsonRecord): ImagePlatform {
  const platform = record(row['platform'])
  const named = text(platform['architecture'])
  const [architecture, ownVariant = ''] = lookUp(otherNames, named.toLowerCase()) ?? [named]
  const variant = text(platform['variant']).replace(/^(?=\d)/, 'v') || ownVariant
  return { os: text(platform['os']), architecture, variant }
}

/**
 * Returns the platforms that an architecture can run, in containerd's order of preference. A 64-bit
 * kernel can also run 32-bit programs if it was built with that support.
 */
function ownPlatforms(
  architecture = architectureName(),
): readonly Pick<ImagePlatform, 'architecture' | 'variant'>[] {
  if (architecture === 'amd64')
    return ['amd64', '386'].map((name) => ({ architecture: name, variant: '' }))
  const narrow = ['v8', 'v7', 'v6', 'v5'].map((variant) => ({ architecture: 'arm', variant }))
  return [{ architecture, variant: 'v8' }, ...narrow]
}

function isSame(
  { os, architecture, variant }: ImagePlatform,
  wanted: Pick<ImagePlatform, 'architecture' | 'variant'>,
): boolean {
  // A missing variant means the architecture's default variant.
  const usual = { amd64: 'v1', arm64: 'v8', arm: 'v7' }[architecture] ?? ''
  const isVariant = (variant || usual) === (wanted.variant || usual)
  return os === 'linux' && architecture === wanted.architecture && isVariant
}

export function formatPlatform({ os, architecture, variant }: ImagePlatform): string {
  return [os, architecture, variant].filter((part) => part !== '').join('/')
}
