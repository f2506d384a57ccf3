// The login that docker's client would send for an image: what `docker login` has left in its config file
// or with a credential helper, and what DOCKER_AUTH_CONFIG says before both.
//
//   "credHelpers": {"reg.example": "ecr-login"}, "credsStore": "pass"   docker-credential-pass get

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { readJson } from '../../../core/base/json.ts'
import { systemWords } from '../../../core/base/system-faults.ts'
import { shownText } from '../../../core/base/text.ts'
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

/** Some ask for a passphrase: that much time a person has. */
const helperMsMax = 60_000
/** A helper's word for a registry that it has no login for. */
const unknownToHelper = 'credentials not found in native keychain'
/** In place of a user's name, where the secret is an identity token. */
const tokenUser = '<token>'

/**
 * X-Registry-Auth for an image's registry; that of an empty login when there is none. Throws
 * invalid-argument, with the file or the helper that is to blame.
 */
export async function registryAuth(io: CliIo, image: string): Promise<string> {
  const registry = parseImage(image)?.domain ?? 'docker.io'
  const address = registry === 'docker.io' ? hubAddress : registry
  return formatRegistryAuth(await findKeptLogin(io, registry), address)
}

/** The login that is kept on this machine for a registry ("reg.example:5000", "docker.io"). */
export async function findKeptLogin(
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
    // No file means that nobody has logged in, as an empty one does.
    if (reasonOf(error).endsWith(systemWords('ENOENT') ?? '')) return '{}'
    if (!(error instanceof CodedError) || error.detail['line'] === undefined) throw error
    // Its own words would quote a letter of what may be a password.
    const text = `${path}:${error.detail['line']}: neither UTF-8 nor UTF-16: save the file as UTF-8`
    throw new CodedError('invalid-argument', text)
  }
}

function fieldsIn(json: string, place: string): LoginFields {
  try {
    return loginFields(readJson(json))
  } catch (cause) {
    // Its own words would quote what may be a password.
    throw new CodedError('invalid-argument', `${place} is not JSON: log in again`, { cause })
  }
}

function loginsOf(config: LoginFields): Readonly<Record<string, unknown>> {
  return rowsOf(config['auths'])
}

function rowsOf(value: unknown): Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null ? { ...value } : {}
}

/** An entry may be empty: then a helper has the rest, or had it. */
function loginIn(entry: unknown, place: string): RegistryLogin | undefined {
  const login = readLogin(entry)
  if (login !== undefined || !loginFields(entry)['auth']) return login
  const text = `${place}: "auth" is not base64 of USER:PASSWORD: log in again`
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
      `no login for ${asked.registry}: ${program}, which ${asked.path} names, ${why}`,
    )
  const options = { input: address, timeoutMs: helperMsMax }
  const { output, failure } = await io.runProgram([program, 'get'], options)
  const said = output.trim()
  if (failure !== undefined) {
    if (said === unknownToHelper) return undefined
    throw wrong(said === '' ? failure : `${failure}: ${shownText(said, 200)}`)
  }
  const fields = fieldsOf(said)
  if (fields === undefined) throw wrong('answers with no JSON')
  const [user, secret] = [fields['username'], fields['secret']]
  if (typeof user !== 'string' || typeof secret !== 'string') throw wrong('answers without a login')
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
