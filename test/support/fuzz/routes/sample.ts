// Defines the sample of a route, and turns it into a valid request and into seeded wrong requests.
// Each wrong request differs from the sample in one place, so that it passes the other checks.

import { below, type Random } from '../../../../core/base/random.ts'
import { chance, corruptBytes, odd, pick } from '../corrupt.ts'

/** A valid request. A string such as `$service` stands for an object of fixtures.ts. */
export interface Sample {
  /** The values of the placeholders in the route's path. */
  readonly params?: readonly unknown[]
  /** A value that is not a string is sent as JSON. */
  readonly query?: Readonly<Record<string, unknown>>
  readonly headers?: Readonly<Record<string, string>>
  /** Bytes are sent unchanged, and any other value is sent as JSON. */
  readonly body?: unknown
  /** Fixtures that must exist although the request does not name them. */
  readonly needs?: readonly string[]
  /** The handler's own error, for a request that cannot always succeed in the test's cluster. */
  readonly refusal?: RegExp
  /** The response may never end, so the client disconnects soon after its headers. */
  readonly isStream?: true
  /** An accepted request is expensive, so the route gets fewer random requests. */
  readonly isSlow?: true
  /** An accepted request may end the sessions, the cluster or the agent, so the route comes last. */
  readonly isDisruptive?: true
}

export interface WireRequest {
  readonly method: string
  readonly path: string
  readonly headers: Readonly<Record<string, string>>
  readonly body: Buffer
}

/** Builds a request for a route such as "GET /nodes/{id}" from a sample with resolved fixtures. */
export type Builder = (route: string, sample: Sample) => WireRequest

/** The keys that lead to a value within a sample. */
type Place = readonly string[]

/** Converting this object to a string or a number throws a TypeError. */
const unconvertible = { toString: 1 }
const inherited = ['__proto__', 'constructor', 'toString', 'length']
const oddNumbers = [0, -1, 0.5, 1e-9, 2 ** 31, 2 ** 32, 2 ** 53 - 1, -(2 ** 53), 9e18, 1e308]
const oddTexts = odd.filter((each) => typeof each === 'string')
const oddValues: readonly unknown[] = [
  ...odd,
  [unconvertible],
  { length: 2 ** 32 },
  JSON.parse('{"__proto__":{"toString":1}}'),
  JSON.parse(`${'['.repeat(500)}${']'.repeat(500)}`),
]
const oddCharacters = [...'\0\n\r\t\u001b\u007f\u0085\u2028\ud800 "\\/%?#:,=*({中💥']
const brokenEscapes = ['%', '%zz', '%c0%af', '%ed%a0%80', '%ff', '%00', '%2f..%2f', '\u00ff', '#']

/** Encodes the sample without any change. */
export function encodeRequest(route: string, sample: Sample): WireRequest {
  const { params = [], query = {}, headers = {}, body } = sample
  const [method = '', pattern = ''] = route.split(' ')
  const encode = (value: unknown): string =>
    encodeURIComponent(textOf(value).toWellFormed()).replaceAll('%3A', ':')
  const unused = [...params]
  const path = pattern.replaceAll(/\{[^}]+\}/g, () => encode(unused.shift()))
  const pairs = Object.entries(query).map((pair) => pair.map(encode).join('='))
  const isBinary = body instanceof Uint8Array
  return {
    method,
    path: pairs.length === 0 ? path : `${path}?${pairs.join('&')}`,
    headers: { 'content-type': `application/${isBinary ? 'x-tar' : 'json'}`, ...headers },
    body: isBinary ? Buffer.from(body) : Buffer.from(JSON.stringify(body) ?? ''),
  }
}

function textOf(value: unknown): string {
  return typeof value === 'string' ? value : (JSON.stringify(value) ?? '')
}

/**
 * Returns the corruptions that every run tries, whatever its seed. Each JSON value becomes an object
 * that cannot be converted, each string becomes a key that all objects inherit, and each whole JSON
 * document becomes null.
 */
export function fixedFaults(sample: Sample): readonly Builder[] {
  return placesOf(sample).flatMap((place) => {
    const value = place.reduce<unknown>((parent, key) => Object(parent)[key], sample)
    const isJson = place[0] === 'body' || place.length > 2
    const isDocument = place.length === 1 || (!isJson && typeof value === 'object')
    return [
      ...(isDocument ? [null] : []),
      ...(isJson ? [unconvertible] : []),
      ...(typeof value === 'string' ? ['constructor'] : []),
    ].map((wrong) => changeAt(place, (key) => [[key, wrong]]))
  })
}

/** Returns a builder that corrupts one random value, or the encoding of the request. */
export function randomFault(random: Random): Builder {
  return (route, sample) => {
    const places = placesOf(sample)
    if (places.length === 0 || chance(random, 4))
      return corruptEncoding(random, encodeRequest(route, sample))
    const place = pick(random, places)
    return changeAt(place, (key, value) => {
      if (chance(random, 12)) return []
      if (chance(random, 12)) return [[pick(random, pick(random, [inherited, oddTexts])), value]]
      const wrong = chance(random, 3) ? pick(random, oddValues) : similarValue(random, value)
      // A digit could be the prefix of a random ID, and remove an object that later samples need.
      return [[key, place[0] === 'params' && /^\d$/.test(textOf(wrong)) ? -1 : wrong]]
    })(route, sample)
  }
}

/** Returns the places of all values in the path, the query and the body. */
export function placesOf({ params, query, body }: Sample): readonly Place[] {
  const within = (value: unknown, place: Place): readonly Place[] =>
    entriesOf(value).flatMap(([key, each]) => [[...place, key], ...within(each, [...place, key])])
  return [
    ...within(params, ['params']),
    ...within(query, ['query']),
    ...(body === undefined ? [] : within({ body }, [])),
  ]
}

type Entries = readonly (readonly [string, unknown])[]

/** Returns the members of an array or a plain object, and nothing for other values. */
export function entriesOf(value: unknown): Entries {
  const isLeaf = typeof value !== 'object' || value === null || value instanceof Uint8Array
  return isLeaf ? [] : Object.entries(value)
}

/** Returns an array or an object, like the original, with other members. */
export function withEntries(original: unknown, entries: Entries): object {
  return Array.isArray(original) ? entries.map(([, each]) => each) : Object.fromEntries(entries)
}

function changeAt(place: Place, change: (key: string, value: unknown) => Entries): Builder {
  const changed = (value: unknown, [first, ...rest]: Place): object =>
    withEntries(
      value,
      entriesOf(value).flatMap(([key, each]): Entries => {
        if (key !== first) return [[key, each]]
        return rest.length === 0 ? change(key, each) : [[key, changed(each, rest)]]
      }),
    )
  return (route, sample) => encodeRequest(route, changed(sample, place))
}

/** Returns a wrong value of the same type, which passes a check of the type. */
function similarValue(random: Random, value: unknown): unknown {
  if (typeof value === 'boolean') return !value
  if (typeof value === 'number') return pick(random, oddNumbers)
  if (typeof value === 'string') {
    return pick(random, [
      pick(random, oddTexts),
      pick(random, inherited),
      insert(random, value, pick(random, oddCharacters)),
      value.padEnd(pick(random, [300, 5_000, 70_000]), value),
    ])
  }
  if (value instanceof Uint8Array) {
    const cut = value.subarray(0, below(random, value.length + 1))
    return chance(random, 3) ? cut : corruptBytes(random, Buffer.from(value))
  }
  const member = entriesOf(value)[0]?.[1] ?? 'a'
  const length = pick(random, [0, 2, 2_000])
  return withEntries(
    value,
    Array.from({ length }, (_, index) => [`k${index}`, member]),
  )
}

function insert(random: Random, text: string, part: string): string {
  const at = text.length - below(random, Math.max(1, text.length))
  return text.slice(0, at) + part + text.slice(at)
}

function corruptEncoding(random: Random, request: WireRequest): WireRequest {
  const { path, headers, body } = request
  const more = `${path}${path.includes('?') ? '&' : '?'}`
  const json = JSON.stringify(pick(random, oddValues))
  const names = [...Object.keys(headers), 'x-registry-auth', 'accept-encoding', 'cookie', 'origin']
  const header = pick(random, [Buffer.from(json).toString('base64'), encodeURI(json), '\u00ff;=,'])
  const change = pick<Partial<WireRequest>>(random, [
    { path: insert(random, path, pick(random, brokenEscapes)) },
    { path: `${more}${pick(random, inherited)}=${pick(random, brokenEscapes)}` },
    { path: more.padEnd(pick(random, [8_000, 20_000, 70_000]), pick(random, ['x', 'a=1&'])) },
    { path: `/v${pick(random, ['1.0', '1.24', '1.41', '1.52', '9.9', '1.'])}${path}` },
    { headers: { ...headers, [pick(random, names)]: header } },
    { headers: { ...headers, connection: 'Upgrade', upgrade: 'tcp' } },
    { body: Buffer.from(json) },
    { body: corruptBytes(random, body) },
  ])
  return { ...request, ...change }
}
