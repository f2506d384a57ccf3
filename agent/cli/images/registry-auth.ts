// Finds the registry credentials that Docker's CLI would send for an image. DOCKER_AUTH_CONFIG
// takes precedence. Otherwise the credentials come from a credential helper or from the config file
// that `docker login` writes.
//
//   "credHelpers": {"reg.example": "ecr-login"}, "credsStore": "pass"   docker-credential-pass get

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { readJson } from '../../../core/base/json.ts'
import { describeErrorCode } from '../../../core/base/system-faults.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { decodeTextFile } from '../../../core/base/text-file.ts'
import { parseImage } from '../../../core/spec/image.ts'
import {
  findLogin,
  formatRegistryAuth,
  hubAddress,
  type LoginFields,
  loginFields,
  type RegistryLogin,
  readLogin,
} from '../../../core/spec/registry-login.ts'
import type { CliIo } from '../cli-io.ts'

/**
 * The time limit of a credential helper. It is long because some helpers prompt the user for a
 * passphrase.
 */
const helperMsMax = 60_000
/** The message that a credential helper prints when it has no credentials for a registry. */
const unknownToHelper = 'credentials not found in native keychain'
/** A credential helper returns this user name to indicate that the secret is an identity token. */
const tokenUser = '<token>'

/**
 * Returns the X-Registry-Auth header for an image's registry, with empty credentials if none are
 * stored. Throws `invalid-argument` with the name of the file or credential helper that failed.
 */
export async function registryAuth(io: CliIo, image: string): Promise<string> {
  const registry = parseImage(image)?.domain ?? 'docker.io'
  const address = registry === 'docker.io' ? hubAddress : registry
  return formatRegistryAuth(await findStoredCredentials(io, registry), address)
}

/**
 * Returns the credentials stored on this machine for a registry such as "reg.example:5000" or
 * "docker.io".
 */
export async function findStoredCredentials(
  io: CliIo,
  registry: string,
): Promise<RegistryLogin | undefined> {
  const environment = fieldsIn(io.env['DOCKER_AUTH_CONFIG'] || '{}', 'DOCKER_AUTH_CONFIG')
  const given = findLogin(loginsOf(environment), registry)
  if (given !== undefined) return loginIn(given, `DOCKER_AUTH_CONFIG, ${registry}`)
  const path = `${io.env['DOCKER_CONFIG'] || `${io.env['HOME'] ?? ''}/.docker`}/config.json`
  const config = fieldsIn(await readConfig(io, path), path)
  const own = findLogin(rowsOf(config['credhelpers']), registry)
  const helper = own ?? config['credsstore'] ?? ''
  if (typeof helper === 'string' && helper !== '') return askHelper(io, { helper, registry, path })
  const kept = findLogin(loginsOf(config), registry)
  return kept === undefined ? undefined : loginIn(kept, `${path}, ${registry}`)
}

async function readConfig(io: CliIo, path: string): Promise<string> {
  try {
    return decodeTextFile(await io.readFile(path)).trim() || '{}'
  } catch (error) {
    // A missing file, like an empty file, means that the user has not logged in.
    if (reasonOf(error).endsWith(describeErrorCode('ENOENT') ?? '')) return '{}'
    if (!(error instanceof CodedError) || error.detail['line'] === undefined) throw error
    // Do not show the decoder's error message, because it could quote a character of a password.
    const text = `${path}:${error.detail['line']}: the file is neither UTF-8 nor UTF-16; save it as UTF-8`
    throw new CodedError('invalid-argument', text)
  }
}

function fieldsIn(json: string, place: string): LoginFields {
  try {
    return loginFields(readJson(json))
  } catch (cause) {
    // The parser's message is replaced because it could quote a password.
    throw new CodedError('invalid-argument', `${place} is not JSON; log in to the registry again`, {
      cause,
    })
  }
}

function loginsOf(config: LoginFields): Readonly<Record<string, unknown>> {
  return rowsOf(config['auths'])
}

function rowsOf(value: unknown): Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null ? { ...value } : {}
}

/**
 * Parses one entry of `auths` in Docker's config file. The entry can be empty if a credential
 * helper stores the credentials now or stored them in the past.
 */
function loginIn(entry: unknown, place: string): RegistryLogin | undefined {
  const login = readLogin(entry)
  if (login !== undefined || !loginFields(entry)['auth']) return login
  const text = `${place}: "auth" is not USER:PASSWORD encoded in base64; log in to the registry again`
  throw new CodedError('invalid-argument', text)
}

async function askHelper(
  io: CliIo,
  asked: { readonly helper: string; readonly registry: string; readonly path: string },
): Promise<RegistryLogin | undefined> {
  const program = `docker-credential-${asked.helper}`
  const address = asked.registry === 'docker.io' ? hubAddress : asked.registry
  const wrong = (why: string): CodedError =>
    new CodedError(
      'invalid-argument',
      `no credentials for ${asked.registry}: ${program}, which is configured in ${asked.path}, ${why}`,
    )
  const options = { input: address, timeoutMs: helperMsMax }
  const { output, failure } = await io.runProgram([program, 'get'], options)
  const said = output.trim()
  if (failure !== undefined) {
    if (said === unknownToHelper) return undefined
    throw wrong(said === '' ? failure : `${failure}: ${sanitizeText(said, 200)}`)
  }
  const fields = fieldsOf(said)
  if (fields === undefined) throw wrong('did not print JSON')
  const [user, secret] = [fields['username'], fields['secret']]
  if (typeof user !== 'string' || typeof secret !== 'string')
    throw wrong('did not print a user name and a secret')
  const none = { user: '', password: '', identityToken: '', registryToken: '' }
  if (user === tokenUser) return { ...none, identityToken: secret }
  return user === '' && secret === '' ? undefined : { ...none, user, password: secret }
}

function fieldsOf(json: string): LoginFields | undefined {
  try {
    return loginFields(readJson(json))
  } catch {
    return undefined
  }
}
