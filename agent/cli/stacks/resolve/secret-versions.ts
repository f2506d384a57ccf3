// Deploys the secrets and configs of a stack. Their contents are immutable, so Docker fails when a
// file has changed. Skep instead creates a new version, with a digest appended to the name, and
// updates the services to use that version.
//
//   shop_motd  --changed file-->  shop_motd.3f2a9c1b07
//
// The old version is kept as long as a service or a revision of the stack uses it.

import { CodedError } from '../../../../core/base/error.ts'
import { limits } from '../../../../core/base/limits.ts'
import { record } from '../../../../core/base/loose-json.ts'
import { shellWord } from '../../../../core/base/shell-word.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { type DocumentPath, errorAt, type Finding } from '../../../../core/compose/place.ts'
import { profilePath } from '../../../../core/compose/security-opt.ts'
import { type NamedId, type StackObject, stackFiles } from '../../../../core/compose/stack.ts'
import { type Json, namespaceLabel } from '../../../../core/compose/stack-json.ts'
import { encryptedLabel, versionLabel } from '../../../../core/object/secret.ts'
import { newFileId } from '../../../../core/object/stack-revision.ts'
import { formatFilters } from '../../api.ts'
import type { ObjectJson } from '../../api-json.ts'
import type { CliIo } from '../../cli-io.ts'
import { attempt, type CommandContext, exitError, messageOf, unlessFailing } from '../../command.ts'
import { keyHost } from '../../daemon-host.ts'
import { writeLine, writeWarning } from '../../messages.ts'
import type { DataObjectKind } from '../../secrets/secrets-and-configs.ts'
import { readSmallFile } from '../../small-file.ts'
import type { LoadedFiles } from './compose-files.ts'
import { withUsedObjects } from './unused-objects.ts'
import { versionDigest } from './version-digest.ts'

/**
 * The message with which managers reject an update that would change the contents of a secret or
 * config.
 */
const contentChangeMessage = 'only updates to Labels are allowed'

/**
 * File contents in base64. Secrets and configs have keys such as "secrets.key". The key of a
 * seccomp profile is its path.
 */
export type Contents = ReadonlyMap<string, string>

/**
 * Reads the secrets, configs and seccomp profiles that a deployment sends. Throws if a file or
 * variable is missing, unless the caller collects these problems in `unread`.
 */
export async function readContents(
  io: CliIo,
  { explain, file, values }: Pick<LoadedFiles, 'explain' | 'file' | 'values'>,
  unread?: Finding[],
): Promise<Contents> {
  const contents = new Map<string, string>()
  const fail = (place: DocumentPath, text: string): void => {
    const error = errorAt(place, text)
    if (unread === undefined) throw explain(error)
    unread.push({ place, message: error.message })
  }
  const read = async (key: string, path: string, place: DocumentPath): Promise<void> => {
    try {
      contents.set(key, Buffer.from(await readSmallFile(io, path)).toString('base64'))
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      fail(place, error.message)
    }
  }
  for (const kind of ['secrets', 'configs'] as const) {
    for (const [key, object] of Object.entries(file[kind] ?? {})) {
      const { content, environment, external, file: path } = object
      if (external === true) continue
      const text = environment === undefined ? content : values.get(`${kind}.${key}`)
      if (environment !== undefined && text === undefined) {
        fail([kind, key, 'environment'], `the variable ${environment} is not set`)
      }
      if (text !== undefined) contents.set(`${kind}.${key}`, Buffer.from(text).toString('base64'))
      if (path !== undefined) await read(`${kind}.${key}`, path, [kind, key, 'file'])
    }
  }
  for (const [key, { security_opt: options = [] }] of Object.entries(file.services)) {
    for (const [index, option] of options.entries()) {
      const path = profilePath(option)
      if (path === undefined || contents.has(path)) continue
      await read(path, path, ['services', key, 'security_opt', index])
    }
  }
  return contents
}

/**
 * Looks up the external secrets or configs, and returns them by their keys in the Compose file.
 * Throws if one that a service uses is missing, unless this is a preview.
 */
export async function findExternalObjects(
  context: CommandContext,
  {
    file,
    kind,
    isPreview,
  }: { readonly file: ComposeFile; readonly kind: DataObjectKind; readonly isPreview: boolean },
): Promise<ReadonlyMap<string, NamedId>> {
  const objects = Object.entries(withUsedObjects(file)[`${kind}s`] ?? {})
  const outside = objects.filter(([, object]) => object.external === true)
  const names = outside.map(([key, { name }]) => name ?? key)
  const known = names.length === 0 ? [] : await findObjects(context, kind, names)
  const found = new Map<string, NamedId>()
  for (const [key, { name = key }] of outside) {
    const object = known.find((one) => one.Spec?.Name === name)
    if (object === undefined && !isPreview) {
      const services = Object.entries(file.services ?? {})
      const user = services.find(([, each]) =>
        each[`${kind}s`]?.some(({ source }) => source === key),
      )
      const who = user === undefined ? '' : `service ${user[0]}: `
      const advice = `; if it exists, a deploy key needs a grant: agent stack allow STACK ${shellWord(`${kind}:${name}`)}`
      const hasKey = context.api.host === keyHost
      throw exitError(`${who}${kind} not found: ${name}${hasKey ? advice : ''}`, 1)
    }
    found.set(key, { name, id: object?.ID ?? newFileId })
  }
  return found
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

/**
 * Reports whether an object is a version of the named secret or config. The original object counts
 * as the first version.
 */
function isVersion(
  { Spec: spec }: ObjectJson,
  of: { readonly stack: string; readonly name: string },
): boolean {
  const labels = spec?.Labels ?? {}
  return (
    spec?.Name === of.name ||
    (labels[versionLabel] === of.name && labels[namespaceLabel] === of.stack)
  )
}

/** The part of a name that leaves room for a dot and the digest. */
const stemCharactersMax = limits.secretNameCharactersMax - 11

/** Returns a copy of the object whose name ends with a digest of its contents. */
function versionOf(kind: DataObjectKind, object: StackObject): StackObject {
  const data = Buffer.from(String(object.body['Data'] ?? ''), 'base64')
  const own = object.body['Labels'] as Json
  // The same file gives other contents if it is decrypted, so it must then get another name.
  const salt = own[encryptedLabel] ? `${object.name} decrypted` : object.name
  const digest = versionDigest(kind, { name: salt, data })
  return asVersion(object, `${object.name.slice(0, stemCharactersMax)}.${digest}`)
}

function asVersion(object: StackObject, name: string): StackObject {
  if (name === object.name) return object
  const labels = { ...(object.body['Labels'] as Json), [versionLabel]: object.name }
  return { ...object, name, body: { ...object.body, Name: name, Labels: labels } }
}

/** The version of a secret or config that has the contents of the stack's file. */
export interface StackFile extends StackObject {
  readonly kind: DataObjectKind
  /** The ID is empty if the version has not been uploaded. */
  readonly id: string
}

/**
 * Finds the versions of the stack's own secrets and configs. Nothing is changed. A preview with the role
 * `read` assumes the newest version of each secret, because a comparison would confirm a guessed value.
 */
export async function findVersions(
  context: CommandContext,
  {
    stack,
    file,
    contents,
    isPreview,
  }: {
    readonly stack: string
    readonly file: ComposeFile
    readonly contents: Contents
    readonly isPreview: boolean
  },
): Promise<readonly StackFile[]> {
  const files: StackFile[] = []
  const uncompared: string[] = []
  for (const kind of ['secret', 'config'] as const) {
    const own = stackFiles(stack, file[`${kind}s`], (key) => contents.get(`${kind}s.${key}`) ?? '')
    const known = await findObjects(
      context,
      kind,
      own.map(({ name }) => name.slice(0, stemCharactersMax)),
    )
    const byName = new Map(known.map((each) => [each.Spec?.Name, each]))
    const isHidden =
      isPreview && kind === 'secret' && known.length > 0 && (await hasReadRole(context))
    for (const object of own) {
      const newest = isHidden ? newestVersion(known, { stack, name: object.name }) : undefined
      if (newest !== undefined) {
        files.push({ ...asVersion(object, newest.Spec?.Name ?? ''), kind, id: newest.ID })
        uncompared.push(object.name)
        continue
      }
      const old = byName.get(object.name)
      const isFirst =
        old === undefined
          ? !known.some((each) => isVersion(each, { stack, name: object.name }))
          : await hasContent(context, { kind, object, old })
      const version = isFirst ? object : versionOf(kind, object)
      files.push({ ...version, kind, id: byName.get(version.name)?.ID ?? '' })
    }
  }
  if (uncompared.length > 0) {
    writeWarning(
      context.io,
      `Secrets were not compared, because the role read may not learn their contents. The preview assumes that these are unchanged: ${uncompared.join(', ')}. To compare them, use a key with the role deploy.`,
    )
  }
  return files
}

async function hasReadRole({ api }: CommandContext): Promise<boolean> {
  const rights = await unlessFailing(api.get<{ readonly Role?: string }>('/skep/rights'))
  return rights?.Role === 'read'
}

function newestVersion(
  known: readonly ObjectJson[],
  of: Parameters<typeof isVersion>[1],
): ObjectJson | undefined {
  const versions = known.filter((each) => isVersion(each, of))
  return versions.toSorted((a, b) => (b.Version?.Index ?? 0) - (a.Version?.Index ?? 0))[0]
}

/**
 * Reports whether an existing secret or config has the desired contents. The API never reveals a
 * secret, so this function sends an update with the version number 0. That update always fails, and
 * the error message shows whether the contents differ or only the version number is wrong.
 */
async function hasContent(
  { api }: CommandContext,
  { kind, object, old }: { kind: DataObjectKind; object: StackObject; old: ObjectJson },
): Promise<boolean> {
  if (kind === 'config') return old.Spec?.Data === object.body['Data']
  try {
    await api.post(`/secrets/${old.ID}/update`, { query: { version: '0' }, body: object.body })
    return true
  } catch (error) {
    const message = messageOf(error)
    if (message.includes(contentChangeMessage)) return false
    if (message.includes('update out of sequence')) return true
    throw exitError(`failed to update secret ${object.name}: ${message}`, 1)
  }
}

/**
 * Uploads the missing versions, and calls `deploy` with all IDs. If the cluster refuses the
 * deployment, the uploads are removed again. With `isStaged`, a new version of a secret lacks the
 * labels with which it would replace a host's passwords or certificate, until the plan adds them.
 */
export async function withUploads<T>(
  { api, io }: CommandContext,
  { files, isStaged }: { readonly files: readonly StackFile[]; readonly isStaged: boolean },
  deploy: (files: readonly StackFile[]) => Promise<T>,
): Promise<T> {
  const uploaded = new Map<StackFile, string>()
  for (const file of files.filter(({ id }) => id === '')) {
    const { kind, name } = file
    const labels = record(file.body['Labels'])
    const inert = Object.entries(labels).filter(([label]) =>
      [namespaceLabel, encryptedLabel].includes(label),
    )
    const isHeld = isStaged && kind === 'secret' && labels[versionLabel] !== undefined
    const body = isHeld ? { ...file.body, Labels: Object.fromEntries(inert) } : file.body
    writeLine(io.stdout, `Creating ${kind} ${name}`)
    const { ID } = await attempt(`failed to create ${kind} ${name}`, () =>
      api.post<ObjectJson>(`/${kind}s/create`, { body }),
    )
    uploaded.set(file, ID)
  }
  try {
    return await deploy(files.map((file) => ({ ...file, id: uploaded.get(file) ?? file.id })))
  } catch (error) {
    // After any other error, the leader may have applied the revision.
    const isRefused = error instanceof CodedError && Number(error.detail['status']) < 500
    for (const [{ kind }, id] of isRefused ? uploaded : [])
      await api.delete(`/${kind}s/${id}`).catch(() => undefined)
    throw error
  }
}
