// Reports the files of a stack that are pointers of Git LFS or are still encrypted. Such text is
// refused where it could become a password, because a new database would keep that password.
// Elsewhere it causes a warning, because a container may decrypt a file itself. Keys that become
// readable for more users cause a warning too.

import { lookUp } from '../../../../core/base/look-up.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import {
  hasPrivateKey,
  type OpaqueFormat,
  opaqueFormatOf,
  sopsValues,
} from '../../../../core/compose/file-formats.ts'
import { absolutePath } from '../../../../core/compose/resolve.ts'
import { encryptedLabel } from '../../../../core/object/secret.ts'
import type { CliIo } from '../../cli-io.ts'
import { exitError } from '../../command.ts'
import { writeWarning } from '../../messages.ts'

const asSecret = `a secret with the label "${encryptedLabel}: age"`
const faults: Readonly<
  Record<OpaqueFormat | 'key', { readonly problem: string; readonly remedy: string }>
> = {
  lfs: {
    problem: 'is only a pointer to a file in Git LFS, which Skep does not fetch',
    remedy: 'commit the file without LFS, or deploy from a clone after "git lfs pull"',
  },
  sops: {
    problem: 'is encrypted with sops, which Skep does not decrypt',
    remedy: `encrypt the plain text with age instead, and declare it as ${asSecret}`,
  },
  age: {
    problem: 'is encrypted with age and is not decrypted',
    remedy: `declare it as ${asSecret}`,
  },
  key: {
    problem: 'holds a private key and becomes a config, which a key with the role read can print',
    remedy: 'declare it as a secret',
  },
}

function refusal(path: string, format: OpaqueFormat, consequence: string): Error {
  const { problem, remedy } = faults[format]
  return exitError(`${path} ${problem}, so ${consequence}; ${remedy}`, 1)
}

/**
 * Returns an `io` for reading Compose files and env files, and a check of the merged result. A sops
 * file is harmless if none of its values is used, as under "sops exec-env".
 */
export function watchSettingsFiles(io: CliIo): {
  readonly io: CliIo
  readonly refuseCiphertext: (file: ComposeFile, values: ReadonlyMap<string, string>) => void
} {
  const origins = new Map<string, string>()
  const readFile: CliIo['readFile'] = async (path, sizeBytesMax) => {
    const bytes = await io.readFile(path, sizeBytesMax)
    const text = Buffer.from(bytes).toString('latin1')
    const format = opaqueFormatOf(text)
    if (format === 'sops') for (const [value] of text.matchAll(sopsValues)) origins.set(value, path)
    else if (format !== undefined) throw refusal(path, format, 'its settings cannot be read')
    return bytes
  }
  return {
    io: { ...io, readFile },
    refuseCiphertext: ({ services }, values) => {
      if (origins.size === 0) return
      for (const [value] of JSON.stringify([services, ...values]).matchAll(sopsValues)) {
        const path = origins.get(value)
        if (path !== undefined) throw refusal(path, 'sops', 'services would get encrypted values')
      }
    },
  }
}

/** Checks the files of secrets and configs, which include the mounted files that are sent. */
export function checkContents(
  io: CliIo,
  file: ComposeFile,
  contents: ReadonlyMap<string, string>,
): void {
  const found = new Map<keyof typeof faults, Set<string>>()
  for (const kind of ['secrets', 'configs'] as const) {
    for (const [key, { file: path, labels }] of Object.entries(file[kind] ?? {})) {
      if (path === undefined) continue
      const text = atob(contents.get(`${kind}.${key}`) ?? '')
      const format = opaqueFormatOf(text)
      const label = labels?.[encryptedLabel]
      if (format !== undefined) {
        if (label === '' || label === format) continue
        if (label !== undefined) throw refusal(path, format, `secret ${key} cannot be created`)
        const user = findPasswordUser(file, kind, key)
        if (user !== undefined) throw refusal(path, format, `${user} would get a wrong password`)
      }
      const fault = format ?? (kind === 'configs' && hasPrivateKey(text) ? 'key' : undefined)
      if (fault !== undefined) found.set(fault, (found.get(fault) ?? new Set()).add(path))
    }
  }
  for (const [fault, [first, ...others]] of found) {
    const { problem, remedy } = faults[fault]
    const more = others.length === 0 ? '' : ` (and ${others.length} more)`
    const own =
      fault === 'age' || fault === 'sops'
        ? ' If the container decrypts the file itself, give that label an empty value.'
        : ''
    writeWarning(io, `${first}${more} ${problem}. To fix this, ${remedy}.${own}`)
  }
}

/**
 * Warns of protected keys that get the default mode of a secret, whereas Compose mounts the file with
 * its own mode and owner. Copying those would lock out a container that runs as another user.
 */
export async function warnOfKeyModes(
  io: CliIo,
  { rules, secrets = {}, services }: ComposeFile,
  contents: ReadonlyMap<string, string>,
): Promise<void> {
  if (rules !== 'compose') return
  const references = Object.entries(services).flatMap(([name, service]) =>
    (service.secrets ?? [])
      .filter(({ mode }) => mode === undefined)
      .map(({ source }) => ({ name, source })),
  )
  for (const [key, users] of Map.groupBy(references, ({ source }) => source)) {
    const path = lookUp(secrets, key)?.file
    if (path === undefined) continue
    if (!path.endsWith('pgpass') && !hasPrivateKey(atob(contents.get(`secrets.${key}`) ?? '')))
      continue
    const tree = await (await io.localFiles()).readTree(path)
    const mode = typeof tree === 'string' ? undefined : tree.files[0]?.mode
    if (mode === undefined || (mode & 0o004) !== 0) continue
    const names = [...new Set(users.map(({ name }) => name))].join(', ')
    writeWarning(
      io,
      `${path} has mode 0${mode.toString(8)}, but secret ${key} gets mode 0444 in ${names}, so programs such as ssh and PostgreSQL reject it. In the service's secrets, write {source: ${key}, mode: "0400", uid: "UID"} with the ID of the user that reads it, or set mode "0444" to accept the default.`,
    )
  }
}

/** Returns a service in which a variable such as POSTGRES_PASSWORD_FILE names the object's file. */
function findPasswordUser(
  { services }: ComposeFile,
  kind: 'secrets' | 'configs',
  key: string,
): string | undefined {
  return Object.entries(services).find(([, service]) => {
    const targets = (service[kind] ?? [])
      .filter(({ source }) => source === key)
      .map(({ target = key }) => absolutePath(kind === 'secrets' ? '/run/secrets' : '/', target))
    return Object.entries(service.environment ?? {}).some(
      ([name, value]) => /PASS/i.test(name) && targets.includes(value ?? ''),
    )
  })?.[0]
}
