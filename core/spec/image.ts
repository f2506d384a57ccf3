// Parses and formats image references of the form [DOMAIN[:PORT]/]PATH[:TAG][@DIGEST]. The default
// domain is Docker Hub and its default namespace is library, so "nginx" means
// docker.io/library/nginx.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import type { TaskSpec } from '../object/service.ts'

/** The parts of an image reference, with the default domain and namespace filled in. */
export interface ImageReference {
  /** The registry's host and port, such as "docker.io" or "localhost:5000". */
  readonly domain: string
  readonly path: string
  readonly tag?: string
  /** The digest, such as "sha256:" followed by hexadecimal digits. */
  readonly digest?: string
}

const domainPart = '[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?'
const domainPattern = new RegExp(
  `^(?:${domainPart}(?:\\.${domainPart})*|\\[[a-fA-F0-9:]+\\])(?::[0-9]+)?$`,
)
const pathPart = '[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*'
const pathPattern = new RegExp(`^${pathPart}(?:/${pathPart})*$`)
const tagPattern = /^\w[\w.-]{0,127}$/
const hexDigits: Readonly<Record<string, number>> = { sha256: 64, sha384: 96, sha512: 128 }

/** Registries accept paths of at most this length. */
const pathCharactersMax = 255
/** The maximum length of a DNS name followed by a port. */
const domainCharactersMax = 253 + 6

/** Parses an image reference. Returns undefined if the text is invalid. */
export function parseImage(text: string): ImageReference | undefined {
  if (/^[a-f0-9]{64}$/.test(text)) return undefined
  const { domain, rest } = splitDomain(text)
  const [nameAndTag, digest, ...more] = rest.split('@')
  if (nameAndTag === undefined || more.length > 0) return undefined
  const colon = nameAndTag.indexOf(':')
  const path = colon < 0 ? nameAndTag : nameAndTag.slice(0, colon)
  const tag = colon < 0 ? undefined : nameAndTag.slice(colon + 1)
  if (!domainPattern.test(domain) || !pathPattern.test(path)) return undefined
  if (path.length > pathCharactersMax) return undefined
  if (tag !== undefined && !tagPattern.test(tag)) return undefined
  if (digest !== undefined && !isDigest(digest)) return undefined
  return {
    domain,
    path,
    ...defined({ tag, digest }),
  }
}

/**
 * Splits a reference as it is written, without checking it or adding defaults. A missing part is
 * empty. The digest is removed first, because it contains a colon too.
 */
export function splitReference(
  text: string,
): Readonly<Record<'repository' | 'tag' | 'digest', string>> {
  const [name = '', digest = ''] = text.split('@')
  const colon = name.lastIndexOf(':')
  if (colon <= name.lastIndexOf('/')) return { repository: name, tag: '', digest }
  return { repository: name.slice(0, colon), tag: name.slice(colon + 1), digest }
}

/**
 * Returns Docker's error message for an image reference that `parseImage` rejects. The message
 * includes the invalid text.
 */
export function imageFault(text: string): string {
  const { domain, rest } = splitDomain(text)
  const [path = ''] = rest.split(/[:@]/)
  const lower = path.toLowerCase()
  const isCase = lower !== path && domainPattern.test(domain) && pathPattern.test(lower)
  const why = isCase ? `repository name (${path}) must be lowercase` : text || 'it is empty'
  return `invalid reference format: ${why}`
}

/**
 * Formats a reference in its short form, without the default domain and namespace. If there is a
 * digest, the tag is omitted.
 */
export function formatImage(reference: ImageReference): string {
  const { tag, digest } = reference
  const name = imageName(reference)
  return digest === undefined ? `${name}:${tag ?? 'latest'}` : `${name}@${digest}`
}

/** Returns the short name without tag or digest, such as "nginx" or "localhost:5000/web". */
export function imageName({ domain, path }: ImageReference): string {
  return domain === 'docker.io' ? path.replace(/^library\/(?=[^/]+$)/, '') : `${domain}/${path}`
}

/** Reports whether the text is a registry host with an optional port, as used in image names. */
export function isRegistry(text: string): boolean {
  return text.length <= domainCharactersMax && domainPattern.test(text)
}

/** Returns the error for an invalid registry name. */
export function invalidRegistry(text: string): CodedError {
  const name = JSON.stringify(text.slice(0, domainCharactersMax))
  const what = `${name} is not a valid registry: specify its host and optional port, as in an image name`
  return new CodedError('invalid-argument', what)
}

function splitDomain(text: string): { readonly domain: string; readonly rest: string } {
  const slash = text.indexOf('/')
  const first = slash < 0 ? '' : text.slice(0, slash)
  const isDomain =
    first !== '' && (first === 'localhost' || /[.:]/.test(first) || first !== first.toLowerCase())
  const domain = !isDomain || first === 'index.docker.io' ? 'docker.io' : first
  const rest = isDomain ? text.slice(slash + 1) : text
  return { domain, rest: domain === 'docker.io' && !rest.includes('/') ? `library/${rest}` : rest }
}

function isDigest(digest: string): boolean {
  const [algorithm, hex, ...more] = digest.split(':')
  if (algorithm === undefined || hex === undefined || more.length > 0) return false
  return hexDigits[algorithm] === hex.length && /^[a-f0-9]+$/.test(hex)
}

export function registryOfTask({ container }: TaskSpec): string | undefined {
  return parseImage(container.image)?.domain
}
