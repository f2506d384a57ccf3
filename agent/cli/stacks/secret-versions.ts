// Deploys the secrets and configs of a stack. Their contents are immutable, so Docker fails when a
// file has changed. Skep instead creates a new version, with a digest appended to the name, and
// updates the services to use that version.
//
//   shop_motd  --changed file-->  shop_motd.3f2a9c1b07
//
// The old version is kept as long as a service uses it or could roll back to it.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { type DocumentPath, errorAt } from '../../../core/compose/place.ts'
import { profilePath } from '../../../core/compose/security-opt.ts'
import { type NamedId, type StackObject, stackFiles } from '../../../core/compose/stack.ts'
import { type Json, namespaceLabel } from '../../../core/compose/stack-json.ts'
import { encryptedLabel, versionLabel } from '../../../core/object/secret.ts'
import { formatFilters } from '../api.ts'
import type { ObjectJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { attempt, type CommandContext, exitError, messageOf } from '../command.ts'
import { keyHost } from '../daemon-host.ts'
import { writeLine } from '../messages.ts'
import type { DataObjectKind } from '../secrets/secrets-and-configs.ts'
import { readSmallFile } from '../small-file.ts'
import type { LoadedFiles } from './compose-files.ts'
import { stackServices } from './stack-list.ts'
import { versionDigest } from './version-digest.ts'

/**
 * The message with which managers reject an update that would change the contents of a secret or
 * config.
 */
export const contentChangeMessage = 'only updates to Labels are allowed'

/**
 * File contents in base64. Secrets and configs have keys such as "secrets.key". The key of a
 * seccomp profile is its path.
 */
export type Contents = ReadonlyMap<string, string>

/**
 * Reads the secrets, configs and seccomp profiles that a deployment sends. Throws if a file or
 * variable is missing.
 */
export async function readContents(
  io: CliIo,
  { explain, file, values }: Pick<LoadedFiles, 'explain' | 'file' | 'values'>,
): Promise<Contents> {
  const contents = new Map<string, string>()
  const read = async (path: string, place: DocumentPath): Promise<string> => {
    try {
      return Buffer.from(await readSmallFile(io, path)).toString('base64')
    } catch (error) {
      throw error instanceof CodedError ? explain(errorAt(place, error.message)) : error
    }
  }
  for (const kind of ['secrets', 'configs'] as const) {
    for (const [key, object] of Object.entries(file[kind] ?? {})) {
      const { content, environment, external, file: path } = object
      if (external === true) continue
      const text = environment === undefined ? content : values.get(`${kind}.${key}`)
      if (environment !== undefined && text === undefined) {
        const place = [kind, key, 'environment']
        throw explain(errorAt(place, `the variable ${environment} is not set`))
      }
      if (text !== undefined) contents.set(`${kind}.${key}`, Buffer.from(text).toString('base64'))
      if (path !== undefined) {
        contents.set(`${kind}.${key}`, await read(path, [kind, key, 'file']))
      }
    }
  }
  for (const [key, { security_opt: options = [] }] of Object.entries(file.services)) {
    for (const [index, option] of options.entries()) {
      const path = profilePath(option)
      if (path === undefined || contents.has(path)) continue
      contents.set(path, await read(path, ['services', key, 'security_opt', index]))
    }
  }
  return contents
}

/** The secrets or configs of a Compose file after they have been deployed. */
interface DeployedFiles {
  /** The current version of each object, by its key in the Compose file. */
  readonly current: ReadonlyMap<string, NamedId>
  /**
   * The older versions of the secrets or configs. The Compose file no longer refers to these
   * versions.
   */
  readonly superseded: readonly Version[]
}

interface Version extends NamedId {
  readonly kind: DataObjectKind
}

/**
 * Looks up the external secrets or configs, and returns them by their keys in the Compose file.
 * Throws if one is missing.
 */
export async function findExternalObjects(
  context: CommandContext,
  { file, kind }: { readonly file: ComposeFile; readonly kind: DataObjectKind },
): Promise<ReadonlyMap<string, NamedId>> {
  const objects = Object.entries(file[`${kind}s`] ?? {})
  const outside = objects.filter(([, object]) => object.external === true)
  const names = outside.map(([key, { name }]) => name ?? key)
  const known = names.length === 0 ? [] : await findObjects(context, kind, names)
  const found = new Map<string, NamedId>()
  for (const [key, { name = key }] of outside) {
    const object = known.find((one) => one.Spec?.Name === name)
    if (object === undefined) {
      const services = Object.entries(file.services ?? {})
      const user = services.find(([, each]) =>
        each[`${kind}s`]?.some(({ source }) => source === key),
      )
      const who = user === undefined ? '' : `service ${user[0]}: `
      const advice = `; if it exists, a deploy key needs a grant: agent stack allow STACK ${shellWord(`${kind}:${name}`)}`
      const hasKey = context.api.host === keyHost
      throw exitError(`${who}${kind} not found: ${name}${hasKey ? advice : ''}`, 1)
    }
    found.set(key, namedId(object))
  }
  return found
}

/** Selects either the secrets or the configs of a stack. */
export interface WantedFiles {
  readonly stack: string
  readonly file: ComposeFile
  readonly contents: Contents
  readonly kind: DataObjectKind
}

export async function deployFiles(
  context: CommandContext,
  options: WantedFiles & {
    /** The external secrets or configs, by their keys in the Compose file. */
    readonly outside: ReadonlyMap<string, NamedId>
  },
): Promise<DeployedFiles> {
  const { stack, file, kind, contents, outside } = options
  const own = stackFiles(stack, file[`${kind}s`], (key) => contents.get(`${kind}s.${key}`) ?? '')
  const names = own.map(({ name }) => name)
  const known = names.length === 0 ? [] : await findObjects(context, kind, names)
  const current = new Map(outside)
  const superseded: Version[] = []
  for (const object of own) {
    const versions = known.filter((one) => isVersion(one, { stack, name: object.name }))
    const id = await deployObject(context, { kind, object, versions })
    current.set(object.key, id)
    superseded.push(
      ...versions.map((one) => ({ kind, ...namedId(one) })).filter((one) => one.id !== id.id),
    )
  }
  return { current, superseded }
}

/**
 * Returns the secrets or configs with these names. The API matches names by prefix, so the result
 * also includes other versions of these objects, such as "shop_motd.3f2a9c1b07" for "shop_motd".
 */
export async function findObjects(
  { api }: CommandContext,
  kind: DataObjectKind,
  names: readonly string[],
): Promise<readonly ObjectJson[]> {
  const found = new Map<string, ObjectJson>()
  for (let from = 0; from < names.length; from += queryNamesMax) {
    const query = { filters: formatFilters({ name: names.slice(from, from + queryNamesMax) }) }
    for (const each of await api.get<readonly ObjectJson[]>(`/${kind}s`, { query })) {
      found.set(each.ID, each)
    }
  }
  return [...found.values()]
}

/** The number of names in one query, which keeps the request within the limit on its header. */
const queryNamesMax = 50

function namedId({ ID: id, Spec: spec }: ObjectJson): NamedId {
  return { id, name: spec?.Name ?? '' }
}

/**
 * Reports whether an object is a version of the named secret or config. The original object counts
 * as the first version.
 */
export function isVersion(
  { Spec: spec }: ObjectJson,
  of: { readonly stack: string; readonly name: string },
): boolean {
  const labels = spec?.Labels ?? {}
  return (
    spec?.Name === of.name ||
    (labels[versionLabel] === of.name && labels[namespaceLabel] === of.stack)
  )
}

/**
 * Ensures that a secret or config with the desired contents exists. Its name is either the plain
 * name, or the plain name followed by a digest of the contents.
 */
async function deployObject(
  context: CommandContext,
  options: {
    readonly kind: DataObjectKind
    readonly object: StackObject
    readonly versions: readonly ObjectJson[]
  },
): Promise<NamedId> {
  const { kind, object, versions } = options
  const first = versions.find((one) => one.Spec?.Name === object.name)
  if (
    first !== undefined &&
    (await updateObject(context, kind, { old: first, body: object.body }))
  ) {
    return namedId(first)
  }
  if (versions.length === 0) return createObject(context, kind, object)
  const version = versionOf(kind, object)
  const same = versions.find((one) => one.Spec?.Name === version.name)
  if (same === undefined) return createObject(context, kind, version)
  await updateObject(context, kind, { old: same, body: version.body })
  return namedId(same)
}

/** The maximum length of a secret or config name. */
const nameCharactersMax = 64

/** Returns a copy of the object whose name ends with a digest of its contents. */
export function versionOf(kind: DataObjectKind, object: StackObject): StackObject {
  const data = Buffer.from(String(object.body['Data'] ?? ''), 'base64')
  const own = object.body['Labels'] as Json
  // The same file gives other contents if it is decrypted, so it must then get another name.
  const salt = own[encryptedLabel] ? `${object.name} decrypted` : object.name
  const digest = versionDigest(kind, { name: salt, data })
  const name = `${object.name.slice(0, nameCharactersMax - digest.length - 1)}.${digest}`
  const labels = { ...own, [versionLabel]: object.name }
  return { ...object, name, body: { ...object.body, Name: name, Labels: labels } }
}

async function createObject(
  { api, io }: CommandContext,
  kind: DataObjectKind,
  { name, body }: StackObject,
): Promise<NamedId> {
  writeLine(io.stdout, `Creating ${kind} ${name}`)
  const answer = await attempt(`failed to create ${kind} ${name}`, () =>
    api.post<{ readonly ID?: string }>(`/${kind}s/create`, { body }),
  )
  return { name, id: answer.ID ?? '' }
}

/**
 * Updates the labels of a secret or config, and returns false if the stored object has different
 * contents. The API never reveals a secret, so the contents cannot be compared here. Instead, the
 * manager rejects the update if the contents differ.
 */
async function updateObject(
  { api }: CommandContext,
  kind: DataObjectKind,
  { old, body }: { readonly old: ObjectJson; readonly body: Json },
): Promise<boolean> {
  try {
    await api.post(`/${kind}s/${old.ID}/update`, {
      query: { version: String(old.Version?.Index ?? 0) },
      body,
    })
    return true
  } catch (error) {
    const message = messageOf(error)
    if (message.includes(contentChangeMessage)) return false
    throw exitError(`failed to update ${kind} ${old.Spec?.Name}: ${message}`, 1)
  }
}

/**
 * Removes old versions of the stack's secrets or configs. A version is kept if the current or
 * previous spec of any service in the stack uses it.
 */
export async function removeVersions(
  context: CommandContext,
  stack: string,
  superseded: readonly Version[],
): Promise<void> {
  if (superseded.length === 0) return
  const used = JSON.stringify(
    (await stackServices(context.api, stack)).map((service) => [
      service.Spec,
      service.PreviousSpec,
    ]),
  )
  for (const { kind, id, name } of superseded) {
    if (used.includes(JSON.stringify(id))) continue
    try {
      await context.api.delete(`/${kind}s/${id}`)
      writeLine(context.io.stdout, `Removing ${kind} ${name}`)
    } catch (error) {
      // Ignore a version of a secret or config that cannot be removed. Another service may use it,
      // or a service update may still be running. The next deployment tries again.
      if (!hasCode(error, 'bad-request', 'not-found')) throw error
    }
  }
}
