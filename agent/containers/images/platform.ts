// Selects the right variant of a multi-platform image. Such an image is an index that lists one
// manifest for each platform.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import {
  type Architecture,
  isSameArchitecture,
  matchPlatforms,
  parseArchitecture,
  runnableOn,
} from '../../../core/object/architecture.ts'
import type { Task } from '../../../core/object/task.ts'

export interface ImagePlatform extends Architecture {
  readonly os: string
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
  // Many ARM images name their variant only in the index.
  const variant = image.variant || (image.architecture === 'arm' ? wanted.variant : '')
  if (variantsFor(wanted).some((each) => isSamePlatform({ ...image, variant }, each))) return
  const text = `wanted ${formatPlatform(wanted)}, actual: ${formatPlatform(image)}`
  throw new CodedError(
    'not-found',
    `image with reference ${reference} was found but does not match the specified platform: ${text}`,
  )
}

/** Reports whether this machine can run the platform natively, including 32-bit variants. */
export function isOwnPlatform(image: ImagePlatform): boolean {
  // Hand-built images may omit the architecture.
  return image.architecture === '' || ownPlatforms().some((wanted) => isSamePlatform(image, wanted))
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
    (typeof asked === 'string' ? ownPlatforms(asked) : variantsFor(asked))
      .map((wanted) => rows.find((row) => isSamePlatform(platformOf(row), wanted)))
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

export function platformOf(row: JsonRecord): ImagePlatform {
  const platform = record(row['platform'])
  const { architecture, variant: ownVariant } = parseArchitecture(text(platform['architecture']))
  const variant = text(platform['variant']).replace(/^(?=\d)/, 'v') || ownVariant
  return { os: text(platform['os']), architecture, variant }
}

/** Returns the 32-bit platform that a task needs on a node, or undefined if the node may choose. */
export function platformOfTask(
  { spec }: Pick<Task, 'spec'>,
  architecture: string = architectureName(),
): ImagePlatform | undefined {
  const match = matchPlatforms(spec.placement, { architecture })
  return match.type === '32-bit' ? { os: 'linux', ...match.image } : undefined
}

function ownPlatforms(architecture = architectureName()): readonly Architecture[] {
  return runnableOn(parseArchitecture(architecture))
}

/** As in Docker, an older variant can replace the requested one. */
function variantsFor(wanted: Architecture): readonly Architecture[] {
  return runnableOn(wanted).filter(({ architecture }) => architecture === wanted.architecture)
}

export function isSamePlatform(image: ImagePlatform, wanted: Architecture): boolean {
  return image.os === 'linux' && isSameArchitecture(image, wanted)
}

export function formatPlatform({ os, architecture, variant }: ImagePlatform): string {
  return [os, architecture, variant].filter((part) => part !== '').join('/')
}
