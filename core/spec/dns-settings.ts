// Parses the secret that configures the ACME dns-01 challenge. The secret holds KEY=VALUE lines.
// The providers' keys are the environment variables of lego, which Traefik also uses. Unknown keys
// are ignored, so an existing environment file can be used. An error names a key or a line number,
// but never a value, because any value may be a misplaced credential.

import { type HostPort, parseNodeAddress } from '../base/address.ts'
import { decodeBase64 } from '../base/base64.ts'
import { CodedError } from '../base/error.ts'
import { decodeText } from '../base/text.ts'
import { nsPerSecond, readDuration } from '../base/time.ts'

export interface DnsSettings {
  readonly provider: DnsProviderSettings
  readonly ttlS: number
  /** The time limit for one request to the provider. */
  readonly requestMs: number
  /** The longest wait for the record to appear on the authoritative name servers. */
  readonly propagationMs: number
  readonly pollingMs: number
  /** A fixed wait that replaces the queries to the authoritative name servers. */
  readonly fixedWaitMs: number | undefined
  /** The resolvers to use. If the list is empty, the resolvers of the machine are used. */
  readonly resolvers: readonly HostPort[]
  readonly isCnameFollowed: boolean
}

export type DnsProviderSettings = Rfc2136Settings | CloudflareSettings | HttpreqSettings

export interface Rfc2136Settings {
  readonly type: 'rfc2136'
  /** The prefix of the secret's keys, for messages. lego 5 has renamed RFC2136 to DNSUPDATE. */
  readonly prefix: string
  readonly server: HostPort
  /** The TSIG key with each algorithm to try, in order. The list is empty for unsigned updates. */
  readonly keys: readonly TsigKey[]
}

export interface TsigKey {
  /** The key's name in lower case, without a trailing dot. */
  readonly name: string
  readonly hash: (typeof tsigHashes)[number]
  readonly secret: Uint8Array
}

export interface CloudflareSettings {
  readonly type: 'cloudflare'
  readonly baseUrl: string
  readonly login:
    | { readonly type: 'token'; readonly dnsToken: string; readonly zoneToken: string }
    | { readonly type: 'key'; readonly email: string; readonly key: string }
}

export interface HttpreqSettings {
  readonly type: 'httpreq'
  readonly endpoint: string
  /** True if the endpoint gets the key authorization instead of the finished record. */
  readonly isRaw: boolean
  readonly login: { readonly user: string; readonly password: string } | undefined
}

type Values = ReadonlyMap<string, string>

const tsigHashes = ['sha1', 'sha224', 'sha256', 'sha384', 'sha512'] as const
/** A longer wait would occupy one of the few orders that may run at the same time. */
const waitSecondsMax = 3_600
const requestSecondsMax = 60
const resolversMax = 8

const providers = [
  { prefix: 'RFC2136', marks: ['RFC2136_'], propagationS: 60, read: readRfc2136 },
  { prefix: 'CLOUDFLARE', marks: ['CF_', 'CLOUDFLARE_'], propagationS: 120, read: readCloudflare },
  { prefix: 'HTTPREQ', marks: ['HTTPREQ_'], propagationS: 60, read: readHttpreq },
  { prefix: 'DNSUPDATE', marks: ['DNSUPDATE_'], propagationS: 60, read: readRfc2136 },
] as const

/**
 * Parses the content of a secret. Throws `invalid-argument` with a message that completes a
 * sentence that starts with "secret NAME ".
 */
export function readDnsSettings(data: Uint8Array): DnsSettings {
  const values = readLines(data)
  const keysOf = (marks: readonly string[]): readonly string[] =>
    [...values.keys()].filter((key) => marks.some((mark) => key.startsWith(mark)))
  const used = providers.filter(({ marks }) => keysOf(marks).length > 0)
  const [provider] = used
  if (provider === undefined) {
    throw invalid(
      'configures no DNS provider: set RFC2136_NAMESERVER, CF_DNS_API_TOKEN or HTTPREQ_ENDPOINT',
    )
  }
  // Older agents ignore the DNSUPDATE keys, so a working secret may have them beside other keys.
  if (used.filter(({ prefix }) => prefix !== 'DNSUPDATE').length > 1) {
    const keys = used.map(({ marks }) => keysOf(marks)[0]).join(' and ')
    throw invalid(`configures several DNS providers (${keys}): keep the keys of only one`)
  }
  const fileKey = keysOf(provider.marks).find((key) => key.endsWith('_FILE'))
  if (fileKey !== undefined)
    throw invalid(`sets ${fileKey}, but Skep reads no files: put the values into the secret itself`)
  const seconds = (suffix: string, max: number): number | undefined =>
    readSeconds(values, `${provider.prefix}_${suffix}`, { min: 1, max })
  const requestKey = provider.read === readRfc2136 ? 'DNS_TIMEOUT' : 'HTTP_TIMEOUT'
  const waitS = readSeconds(values, 'DNS_PROPAGATION_WAIT', { min: 0, max: waitSecondsMax })
  return {
    provider: provider.read(values, provider.prefix),
    ttlS: seconds('TTL', 86_400) ?? 120,
    requestMs:
      1000 * (seconds(requestKey, requestSecondsMax) ?? (requestKey === 'DNS_TIMEOUT' ? 10 : 30)),
    propagationMs: 1000 * (seconds('PROPAGATION_TIMEOUT', waitSecondsMax) ?? provider.propagationS),
    pollingMs: 1000 * (seconds('POLLING_INTERVAL', waitSecondsMax) ?? 2),
    fixedWaitMs: waitS === undefined ? undefined : 1000 * waitS,
    resolvers: readResolvers(values),
    isCnameFollowed: !/^(1|t|true)$/i.test(values.get('LEGO_DISABLE_CNAME_SUPPORT') ?? ''),
  }
}

/** Reads an environment file. A key with an empty value is treated as absent. */
function readLines(data: Uint8Array): Values {
  const text = decodeText(data)
  if (text === undefined) throw invalid('is not UTF-8 text: write one KEY=VALUE on each line')
  const values = new Map<string, string>()
  for (const [index, line] of text.split('\n').entries()) {
    if (/^\s*(#|$)/.test(line)) continue
    const [, key, rest = ''] = /^(?:export\s+)?([A-Za-z_]\w{0,63})\s*=(.*)$/.exec(line.trim()) ?? []
    if (key === undefined)
      throw invalid(`has no KEY=VALUE on line ${index + 1}: correct or remove that line`)
    const quoted = /^(["'])(.*?)\1(?:\s+#.*)?$/.exec(rest.trim())?.[2]
    const value = quoted ?? rest.replace(/\s#.*/, '').trim()
    // lego accepts both prefixes for all of Cloudflare's keys.
    const name = key.replace(/^CF_(?=TTL|PROPAGATION_|POLLING_|HTTP_|BASE_URL)/, 'CLOUDFLARE_')
    if (value === '') values.delete(name)
    else values.set(name, value)
  }
  return values
}

function readRfc2136(values: Values, prefix: string): Rfc2136Settings {
  const server = readServer(required(values, `${prefix}_NAMESERVER`))
  if (server === undefined) throw invalidValue(`${prefix}_NAMESERVER`, 'HOST or HOST:PORT')
  if (!values.has(`${prefix}_TSIG_KEY`) && !values.has(`${prefix}_TSIG_SECRET`))
    return { type: 'rfc2136', prefix, server, keys: [] }
  const name = required(values, `${prefix}_TSIG_KEY`).toLowerCase().replace(/\.$/, '')
  if (name.length > 253 || !name.split('.').every((label) => /^[!-[\]-~]{1,63}$/.test(label)))
    throw invalidValue(`${prefix}_TSIG_KEY`, 'the name that the key has on the name server')
  const secret = decodeBase64(required(values, `${prefix}_TSIG_SECRET`))
  if (secret === undefined) throw invalidValue(`${prefix}_TSIG_SECRET`, 'the key in base64')
  const algorithm = values.get(`${prefix}_TSIG_ALGORITHM`)?.toLowerCase().replace(/\.$/, '')
  // Name servers create SHA-256 keys by default, but lego's default is SHA-1.
  const hashes =
    algorithm === undefined
      ? (['sha256', 'sha1'] as const)
      : tsigHashes.filter((hash) => algorithm === `hmac-${hash}`)
  if (hashes.length === 0) {
    const names = tsigHashes.map((hash) => `hmac-${hash}`).join(', ')
    throw invalidValue(`${prefix}_TSIG_ALGORITHM`, `one of ${names}`)
  }
  return { type: 'rfc2136', prefix, server, keys: hashes.map((hash) => ({ name, hash, secret })) }
}

function readCloudflare(values: Values): CloudflareSettings {
  const credential = (...keys: readonly string[]): string | undefined => {
    const key = keys.find((each) => values.has(each))
    if (key === undefined) return undefined
    if (/^[!-~]+$/.test(required(values, key))) return values.get(key)
    throw invalidValue(key, 'ASCII characters without spaces')
  }
  const baseUrl = values.has('CLOUDFLARE_BASE_URL')
    ? readUrl(values, 'CLOUDFLARE_BASE_URL')
    : 'https://api.cloudflare.com/client/v4'
  const dnsToken = credential('CF_DNS_API_TOKEN', 'CLOUDFLARE_DNS_API_TOKEN')
  if (dnsToken !== undefined) {
    const zoneToken = credential('CF_ZONE_API_TOKEN', 'CLOUDFLARE_ZONE_API_TOKEN') ?? dnsToken
    return { type: 'cloudflare', baseUrl, login: { type: 'token', dnsToken, zoneToken } }
  }
  const email = credential('CF_API_EMAIL', 'CLOUDFLARE_EMAIL')
  const key = credential('CF_API_KEY', 'CLOUDFLARE_API_KEY')
  if (email === undefined || key === undefined)
    throw invalid('has no CF_DNS_API_TOKEN: add that key, or both CF_API_EMAIL and CF_API_KEY')
  return { type: 'cloudflare', baseUrl, login: { type: 'key', email, key } }
}

function readHttpreq(values: Values): HttpreqSettings {
  const endpoint = readUrl(values, 'HTTPREQ_ENDPOINT')
  const mode = values.get('HTTPREQ_MODE')?.toUpperCase() ?? 'DEFAULT'
  if (mode !== 'RAW' && mode !== 'DEFAULT') throw invalidValue('HTTPREQ_MODE', 'RAW, or no value')
  const login =
    values.has('HTTPREQ_USERNAME') || values.has('HTTPREQ_PASSWORD')
      ? {
          user: required(values, 'HTTPREQ_USERNAME'),
          password: required(values, 'HTTPREQ_PASSWORD'),
        }
      : undefined
  return { type: 'httpreq', endpoint, isRaw: mode === 'RAW', login }
}

function readUrl(values: Values, key: string): string {
  const url = required(values, key)
  const place = /^https?:\/\/([^/?@]+)(?:[/?][!-~]*)?$/.exec(url)?.[1]
  if (place !== undefined && readServer(place) !== undefined) return url
  throw invalidValue(key, 'an http or https URL without a user name')
}

function readResolvers(values: Values): readonly HostPort[] {
  const items = values.get('DNS_RESOLVERS')?.split(/[\s,]+/) ?? []
  const resolvers = items.flatMap((item) => readServer(item) ?? [])
  if (resolvers.length === items.length && items.length <= resolversMax) return resolvers
  const form = `at most ${resolversMax} items of the form HOST or HOST:PORT, separated by commas`
  throw invalidValue('DNS_RESOLVERS', form)
}

function readServer(text: string): HostPort | undefined {
  return (
    parseNodeAddress(text) ?? parseNodeAddress(`${text}:53`) ?? parseNodeAddress(`[${text}]:53`)
  )
}

function readSeconds(
  values: Values,
  key: string,
  { min, max }: { readonly min: number; readonly max: number },
): number | undefined {
  const text = values.get(key)
  if (text === undefined) return undefined
  const seconds = /^\d+$/.test(text)
    ? Number(text)
    : (readDuration(text) ?? Number.NaN) / nsPerSecond
  if (Number.isInteger(seconds) && seconds >= min && seconds <= max) return seconds
  // The error does not quote the value, which is part of a secret.
  throw invalidValue(key, `a number of seconds from ${min} to ${max}, or a duration such as 2m`)
}

function required(values: Values, key: string): string {
  const value = values.get(key)
  if (value === undefined) throw invalid(`has no ${key}: add a line ${key}=VALUE`)
  return value
}

function invalidValue(key: string, form: string): CodedError {
  return invalid(`has an invalid ${key}: use ${form}`)
}

function invalid(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}
