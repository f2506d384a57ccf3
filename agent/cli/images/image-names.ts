// Converts between the short and full forms of image names. For example, "nginx" means
// docker.io/library/nginx:latest. An invalid name is returned unchanged, so that the daemon can
// reject it.

import { type ImageReference, imageName, parseImage } from '../../../core/spec/image.ts'

/** Adds the tag `latest` to an image name that has neither a tag nor a digest. */
export function withDefaultTag(image: string): string {
  const reference = parseImage(image)
  if (reference === undefined) return image
  const isBare = reference.tag === undefined && reference.digest === undefined
  return formatWhole(isBare ? { ...reference, tag: 'latest' } : reference)
}

/** Adds a digest to an image name, unless the name already has a digest. */
export function withDigest(image: string, digest: string): string {
  const reference = parseImage(image)
  return reference === undefined ? image : formatWhole({ digest, ...reference })
}

/** Returns an image name for display in lists. The digest is omitted if the name has a tag. */
export function displayImage(image: string): string {
  const reference = parseImage(image)
  return reference?.tag === undefined ? image : `${imageName(reference)}:${reference.tag}`
}

/** Returns an image name with its registry, as printed on the last line of `image pull`. */
export function withRegistry(image: string): string {
  const reference = parseImage(image)
  return reference === undefined
    ? image
    : `${reference.domain}/${reference.path}${formatSuffix(reference)}`
}

/** Formats a reference with both its tag and its digest. `formatImage` would omit the tag. */
function formatWhole(reference: ImageReference): string {
  return imageName(reference) + formatSuffix(reference)
}

function formatSuffix({ tag, digest }: ImageReference): string {
  return (tag === undefined ? '' : `:${tag}`) + (digest === undefined ? '' : `@${digest}`)
}
