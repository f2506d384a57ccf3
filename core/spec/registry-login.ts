// Parses and formats registry credentials, and finds the registry that they belong to.
//
// Clients send credentials in the X-Registry-Auth header, as base64url-encoded JSON such as
// {"username":"ann","password":"..."}. The padding is required, because engines silently ignore a
// header without it.

import { decodeBase64, encodeBase64 } from '../base/base64.ts'
import { CodedError } from '../base/error.ts'
import { readJson } from '../base/json.ts'
import { decodeText, encodeText } from '../base/text.ts'

/**
 * The credentials that `docker login` stores: a user and password, or a token. Missing parts are
 * empty strings.
 */
export interface RegistryLogin {
  readonly user: string
  readonly password: string
  /** A long-lived token that the registry's token service exchanges for access tokens. */
  readonly identityToken: string
  /** An access token that is sent directly to the registry. */
  readonly registryToken: string
}

/**
 * The fields of a JSON object, keyed by lowercase name because Go matches field names
 * case-insensitively.
 */
export type LoginFields = Readonly<Record<string, unknown>>

/** The key under which Docker stores the credentials for Docker Hub. */
export const hubAddress = 'https://index.docker.io/v1/'

/**
 * Reads credentials from an X-Registry-Auth object or an entry of Docker's config file. Returns
 * undefined if they are empty.
 */
export function readLogin(json: unknown): RegistryLogin | undefined {
  const fields = loginFields(json)
  const text = (name: string): string => {
    const value = fields[name]
    return typeof value === 'string' ? value : ''
  }
  // "auth" is "user:password" in base64. Older clients padded the value with NUL bytes.
  const plain = decodeText(decodeUrlBase64(text('auth')) ?? new Uint8Array())?.replace(/\0+$/, '')
  const [, user = '', password = ''] = /^([^:]*):(.*)$/s.exec(plain ?? '') ?? []
  const login = {
    user: text('username') || user,
    password: text('password') || password,
    identityToken: text('identitytoken'),
    registryToken: text('registrytoken'),
  }
  return Object.values(login).some((part) => part !== '') ? login : undefined
}

/**
 * Returns an object's fields keyed by lowercase name, or no fields if the value is not an object.
 */
export function loginFields(json: unknown): LoginFields {
  const entries = typeof json === 'object' && json !== null ? Object.entries(json) : []
  return Object.fromEntries(entries.map(([name, value]) => [name.toLowerCase(), value]))
}

/**
 * Parses X-Registry-Auth. Returns undefined for empty credentials, and throws `bad-request` if the
 * header is malformed.
 */
export function parseRegistryAuth(header: string | undefined): RegistryLogin | undefined {
  if (header === undefined || header === '') return undefined
  try {
    return readLogin(decodeHeader(header))
  } catch (cause) {
    const text = 'X-Registry-Auth is not base64-encoded JSON: log in again'
    throw new CodedError('bad-request', text, { cause })
  }
}

/**
 * Reports whether the header contains credentials. Clients without credentials send an empty or
 * malformed header.
 */
export function hasLogin(header: string | undefined): boolean {
  try {
    return parseRegistryAuth(header) !== undefined
  } catch {
    return false
  }
}

/**
 * Formats X-Registry-Auth, with or without credentials. `address` is the registry that the
 * credentials are for.
 */
export function formatRegistryAuth(login: RegistryLogin | undefined, address = ''): string {
  const fields = {
    username: login?.user,
    password: login?.password,
    identitytoken: login?.identityToken,
    registrytoken: login?.registryToken,
    serveraddress: login === undefined ? '' : address,
  }
  const said = Object.entries(fields).filter(([, value]) => (value ?? '') !== '')
  return padAuth(encodeBase64(encodeText(JSON.stringify(Object.fromEntries(said)))))
}

/**
 * Converts the header to padded base64url, which all engines accept. Some clients omit the padding
 * or use the standard alphabet.
 */
export function padAuth(header: string): string {
  const digits = header.replaceAll('+', '-').replaceAll('/', '_').replace(/=+$/, '')
  return digits.padEnd(Math.ceil(digits.length / 4) * 4, '=')
}

/**
 * Converts a registry address to the form used in image names. For example,
 * "https://reg.example:5000/v2/" becomes "reg.example:5000", and Docker Hub's address becomes
 * "docker.io".
 */
export function registryOf(address: string): string {
  const host = address.replace(/^\w+:\/\//, '').replace(/\/.*$/s, '')
  const name = host.toLowerCase()
  return ['', 'index.docker.io'].includes(name) ? 'docker.io' : name
}

/**
 * Looks up a registry in a record whose keys are registry addresses in any format. If several keys
 * refer to the registry, the key in the canonical format is used.
 */
export function findLogin<T>(logins: Readonly<Record<string, T>>, registry: string): T | undefined {
  const wanted = registryOf(registry)
  const names = [wanted === 'docker.io' ? hubAddress : wanted, ...Object.keys(logins)]
  const name = names.find((each) => registryOf(each) === wanted && Object.hasOwn(logins, each))
  return name === undefined ? undefined : logins[name]
}

/** Returns the registry that X-Registry-Auth names, or undefined if it names none or is malformed. */
export function registryOfAuth(header: string): string | undefined {
  const address = hasLogin(header) && loginFields(decodeHeader(header))['serveraddress']
  return typeof address === 'string' && address !== '' ? registryOf(address) : undefined
}

function decodeHeader(header: string): unknown {
  return readJson(decodeText(decodeUrlBase64(header) ?? new Uint8Array()) ?? '')
}

/** Decodes standard or URL-safe base64, with or without padding. */
function decodeUrlBase64(text: string): Uint8Array | undefined {
  return decodeBase64(padAuth(text.trim()).replaceAll('-', '+').replaceAll('_', '/'))
}
