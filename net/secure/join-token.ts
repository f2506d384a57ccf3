// Formats and parses join tokens. They have Docker Swarm's format, optionally followed by the
// addresses of managers:
//
//   SWMTKN-1-<digest, 50 of base36>-<secret, 25 of base36>[-<address>,<address>...]
//
// The digest is the SHA-256 of the cluster's public key. A joining node uses it to authenticate the
// cluster, and only then sends the secret, which authenticates the node. An address is `host` or
// `host:port`. IPv6 addresses are written as `fd00::1` or `fd00::1@2399`, because a shell would
// treat brackets as a pattern. The default port 2377 is omitted.
//
// An access key has the same format with the prefix SKEPKEY, and always contains addresses.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { encodeText } from '../../core/base/text.ts'
import { isEqual, makeRandomBytes, sha256 } from './crypto.ts'

export interface JoinAddress {
  /** An IPv4 address, an IPv6 address or a host name. */
  readonly host: string
  readonly port: number
}

export interface JoinToken {
  /** The SHA-256 digest of the cluster's public key. */
  readonly digest: Uint8Array
  /** A random string of 25 base36 characters. */
  readonly secret: string
  /** The addresses of managers. It is empty for a token in Swarm's original format. */
  readonly addresses: readonly JoinAddress[]
}

export const joinPort = 2377
/**
 * The maximum number of manager addresses in a join token. Clusters usually have fewer managers
 * than this.
 */
export const joinAddressesMax = 16
const digestCharacters = 50
const secretCharacters = 25
const tokenCharactersMax = 2048

type Prefix = 'SWMTKN' | 'SKEPKEY'

/** Formats a token as text. */
export function formatJoinToken(token: JoinToken, prefix: Prefix = 'SWMTKN'): string {
  const digest = formatBase36(token.digest).padStart(digestCharacters, '0')
  const addresses = token.addresses.map(formatAddress).join(',')
  return `${prefix}-1-${digest}-${token.secret}${addresses === '' ? '' : `-${addresses}`}`
}

/** Parses a token. Throws `bad-request` with Swarm's message if the text is invalid. */
export function parseJoinToken(text: string): JoinToken {
  const token = readToken(text, 'SWMTKN')
  if (token !== undefined) return token
  const reason = text.trim().startsWith('SWMTKN-1-')
    ? 'the token is incomplete or mistyped'
    : 'a token begins with SWMTKN-1-'
  throw new CodedError(
    'bad-request',
    `invalid join token: ${reason}; run "agent token worker" on a manager to print the complete token`,
  )
}

/** Parses a join token or an access key. Returns undefined if the text is invalid. */
export function readToken(text: string, prefix: Prefix): JoinToken | undefined {
  const parts = /^([A-Z]+)-1-([0-9a-z]{50})-([0-9a-z]{25})(?:-(.+))?$/.exec(text.trim())
  const [, found, digestText = '', secret = '', addressText] = parts ?? []
  const digest = found === prefix ? parseBase36(digestText) : undefined
  const addresses = addressText === undefined ? [] : addressText.split(',').map(parseAddress)
  const isKnown = addresses.every((address) => address !== undefined)
  const isLong = text.length > tokenCharactersMax || addresses.length > joinAddressesMax
  return digest === undefined || !isKnown || isLong ? undefined : { digest, secret, addresses }
}

/** Returns the digest that identifies a cluster's public key in tokens. */
export function clusterDigest(clusterKey: Uint8Array): Uint8Array {
  return sha256(clusterKey)
}

/**
 * Throws `bad-request` with Swarm's message if the token was not issued by the cluster that has this
 * key.
 */
export function checkFingerprint(token: JoinToken, clusterKey: Uint8Array): void {
  if (isEqual(clusterDigest(clusterKey), token.digest)) return
  const expected = Buffer.from(token.digest).toString('hex')
  const text = `remote CA does not match fingerprint. Expected: ${expected}`
  throw new CodedError('bad-request', text, { detail: { isOtherKey: true } })
}

/** Generates a secret of 25 base36 characters (129 bits) from 32 random bytes. */
export function makeJoinSecret(): string {
  return formatBase36(makeRandomBytes(32)).padStart(secretCharacters, '0').slice(-secretCharacters)
}

/** Returns the form in which a named token's secret is stored. A random secret needs no salt. */
export function hashSecret(secret: string): string {
  return Buffer.from(sha256(encodeText(secret))).toString('hex')
}

/**
 * Compares two secrets in constant time. Hashing them first also hides the length of the correct
 * secret.
 */
export function isSameSecret(left: string, right: string): boolean {
  return isEqual(sha256(encodeText(left)), sha256(encodeText(right)))
}

function formatAddress({ host, port }: JoinAddress): string {
  if (port === joinPort) return host
  return host.includes(':') ? `${host}@${port}` : `${host}:${port}`
}

/** Parses one address of a token. Returns undefined if it is invalid. */
function parseAddress(text: string): JoinAddress | undefined {
  const parts = /^(.*?)(?:@(\d{1,5}))?$/.exec(text)
  const [, rest = '', atPort] = parts ?? []
  const ip = parseIp(rest)
  if (ip !== undefined) return withPort(formatIp(ip), atPort)
  const [, host = '', colonPort] = /^([0-9A-Za-z._-]{1,253})(?::(\d{1,5}))?$/.exec(rest) ?? []
  const isBare = host !== '' && (atPort === undefined || colonPort === undefined)
  return isBare ? withPort(host, colonPort ?? atPort) : undefined
}

function withPort(host: string, text: string | undefined): JoinAddress | undefined {
  const port = text === undefined ? joinPort : Number(text)
  return port >= 1 && port <= 65_535 ? { host, port } : undefined
}

/** Formats the bytes as one base36 number without leading zeros. */
function formatBase36(bytes: Uint8Array): string {
  return BigInt(`0x${Buffer.from(bytes).toString('hex')}`).toString(36)
}

/** Parses a base36 number into 32 bytes. Returns undefined if the number is too large. */
function parseBase36(text: string): Uint8Array | undefined {
  let value = 0n
  for (const digit of text) value = value * 36n + BigInt(Number.parseInt(digit, 36))
  if (value >> 256n !== 0n) return undefined
  return new Uint8Array(Buffer.from(value.toString(16).padStart(64, '0'), 'hex'))
}
