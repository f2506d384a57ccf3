// Platforms: an image for several machines is an index of manifests, one for each. Here the one is
// chosen that runs on this machine.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'

export interface ImagePlatform {
  readonly os: string
  readonly architecture: string
  readonly variant: string
}

/** Go's name of this machine, as images have it. */
export function architectureName(): string {
  return process.arch === 'x64' ? 'amd64' : process.arch
}

/** True for a list of manifests, OCI's or Docker's. */
export function isIndex(document: JsonRecord): boolean {
  return Array.isArray(document['manifests'])
}

/** "linux/arm/v7", "linux/amd64" or "arm64", as people write it. Throws bad-request. */
export function parsePlatform(name: string): ImagePlatform {
  const words = name.split('/')
  const [os = '', architecture = '', variant = ''] = words.length === 1 ? ['linux', name] : words
  if (os === 'linux' && /^\w+$/.test(architecture) && words.length <= 3) {
    return platformOf({ platform: { os, architecture, variant } })
  }
  const text = `platform ${JSON.stringify(name)}: linux/ARCHITECTURE[/VARIANT] is expected`
  throw new CodedError('bad-request', text)
}

/** Throws not-found, in Docker's words, for an image of another platform. */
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

/** True for what this machine runs by itself, also programs of 32 bits. */
export function isOwnPlatform(image: ImagePlatform): boolean {
  // Images made by hand may say nothing.
  return image.architecture === '' || ownPlatforms().some((wanted) => isSame(image, wanted))
}

/**
 * The manifest for the platform that was asked for, or the best for a machine of that architecture (absent: this one).
 * Throws not-found with those that there are.
 */
export function choosePlatform(
  index: JsonRecord,
  asked: ImagePlatform | string = architectureName(),
): {
  readonly digest: string
  readonly size: number
} {
  const rows = list(index['manifests']).map(record)
  // An index of one that says no platform leaves no choice.
  const found =
    (typeof asked === 'string' ? ownPlatforms(asked) : [asked])
      .map((wanted) => rows.find((row) => isSame(platformOf(row), wanted)))
      .find((row) => row !== undefined) ??
    (rows.length === 1 && text(record(rows[0]?.['platform'])['os']) === '' ? rows[0] : undefined)
  if (found === undefined) {
    const all = rows
      .map((row) => formatPlatform(platformOf(row)))
      .filter((name) => !name.startsWith('unknown'))
    throw new CodedError(
      'not-found',
      `no matching manifest for ${typeof asked === 'string' ? `linux/${asked}` : formatPlatform(asked)} in the manifest list entries: there is ${all.join(', ') || 'none'}`,
    )
  }
  const size = found['size']
  return { digest: text(found['digest']), size: typeof size === 'number' ? size : 0 }
}

/** Builders have written the names of their own systems, too: the same ones are known to containerd. */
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
  const [architecture, ownVariant = ''] = otherNames[named.toLowerCase()] ?? [named]
  const variant = text(platform['variant']).replace(/^(?=\d)/, 'v') || ownVariant
  return { os: text(platform['os']), architecture, variant }
}

/**
 * What runs here, the best first: a kernel of 64 bits runs programs of 32 too, where it was built for that. The same
 * order as containerd's.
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
  // Some say no variant where there is one that all have, or that was the first.
  const usual = { amd64: 'v1', arm64: 'v8', arm: 'v7' }[architecture] ?? ''
  const isVariant = (variant || usual) === (wanted.variant || usual)
  return os === 'linux' && architecture === wanted.architecture && isVariant
}

export function formatPlatform({ os, architecture, variant }: ImagePlatform): string {
  return [os, architecture, variant].filter((part) => part !== '').join('/')
}
