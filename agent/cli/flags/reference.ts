// Parses the flags that refer to other objects: --secret, --config, --network and
// --credential-spec. The names are resolved to IDs later, through the API.

import { reasonOf } from '../../../core/base/error.ts'
import { lookUp } from '../../../core/base/look-up.ts'
import type { CredentialSpecJson, FileTargetJson, NetworkAttachmentJson } from '../api-json.ts'
import { parseCsv } from './csv.ts'
import { invalid } from './invalid.ts'
import { cut } from './key-value.ts'
import { parseUint } from './number.ts'

/** The name of a secret or config, and the file in the container where it is mounted. */
export interface FileOption {
  readonly name: string
  readonly file: FileTargetJson
}

/**
 * Parses one --secret or --config value, either `name` or
 * `source=name,target=file,uid=0,mode=0400`.
 */
export function parseFileReference(text: string, kind: 'secret' | 'config'): FileOption {
  const fields = parseCsv(text)
  let file: FileTargetJson = { Name: '', UID: '0', GID: '0', Mode: 0o444 }
  const only = fields.length === 1 ? fields[0] : undefined
  if (only !== undefined && !only.includes('='))
    return { name: only, file: { ...file, Name: only } }
  let name = ''
  for (const field of fields) {
    const { before: key, after: value, isCut } = cut(field, '=')
    if (!isCut || key === '') throw invalid(`invalid field '${field}' must be a key=value pair`)
    const lower = key.toLowerCase()
    if (lower === 'source' || lower === 'src') name = value
    else file = { ...file, ...fileField({ key, lower, value, kind }) }
  }
  if (name === '') throw invalid('source is required')
  return { name, file: file.Name === '' ? { ...file, Name: name } : file }
}

function fileField(field: {
  readonly key: string
  readonly lower: string
  readonly value: string
  readonly kind: 'secret' | 'config'
}): Partial<FileTargetJson> {
  switch (field.lower) {
    case 'target':
      return { Name: field.value }
    case 'uid':
      return { UID: field.value }
    case 'gid':
      return { GID: field.value }
    case 'mode':
      return { Mode: fileMode(field.value) }
    default:
      throw invalid(`invalid field in ${field.kind} request: ${field.key}`)
  }
}

function fileMode(text: string): number {
  try {
    return parseUint(text, { base: 0, bits: 32 })
  } catch (error) {
    throw invalid(`invalid mode specified: ${reasonOf(error)}`)
  }
}

/** Parses one --network value, either `name` or `name=net,alias=a,driver-opt=k=v`. */
export function parseNetwork(text: string): NetworkAttachmentJson {
  if (!/\w+=\w+(,\w+=\w+)*/.test(text)) return { Target: text }
  let network: NetworkAttachmentJson = { Target: '' }
  for (const field of parseCsv(text)) {
    const { before, after, isCut } = cut(field.toLowerCase(), '=')
    if (!isCut || before === '') throw invalid(`invalid field ${field}`)
    network = networkField(network, { key: before.trim(), value: after.trim() })
  }
  if (network.Target === '') throw invalid('network name/id is not specified')
  return network
}

/**
 * Returns the values of `key` in one --network flag. The function is meant for keys such as `ip`,
 * which apply only to standalone containers.
 */
export function networkValues(text: string, key: string): readonly string[] {
  const fields = parseCsv(text.toLowerCase()).map((field) => cut(field, '='))
  return fields
    .filter(({ before, isCut }) => isCut && before.trim() === key)
    .map(({ after }) => after.trim())
}

/** The keys of --network that apply only to standalone containers. Services ignore these keys. */
const containerOnly = ['ip', 'ip6', 'mac-address', 'link-local-ip', 'gw-priority']

function networkField(
  network: NetworkAttachmentJson,
  field: { readonly key: string; readonly value: string },
): NetworkAttachmentJson {
  const { key, value } = field
  if (key === 'name') return { ...network, Target: value }
  if (key === 'alias') return { ...network, Aliases: [...(network.Aliases ?? []), value] }
  if (key === 'driver-opt') {
    const { before, after, isCut } = cut(value, '=')
    if (!isCut || before === '') throw invalid('invalid key value pair format in driver options')
    return { ...network, DriverOpts: { ...network.DriverOpts, [before.trim()]: after.trim() } }
  }
  if (containerOnly.includes(key)) return network
  throw invalid(`invalid field key ${key}`)
}

/**
 * Parses a --credential-spec value that starts with `config://`, `file://` or `registry://`. An
 * empty string clears the credential spec.
 */
export function parseCredentialSpec(text: string): CredentialSpecJson {
  const { before, after, isCut } = cut(text, '://')
  if (text === '') return { Config: '', File: '', Registry: '' }
  const field = isCut ? lookUp(credentialFields, before) : undefined
  if (field === undefined) {
    throw invalid(
      'invalid credential spec: value must be prefixed with "config://", "file://", or "registry://"',
    )
  }
  return { Config: '', File: '', Registry: '', [field]: after }
}

const credentialFields: Readonly<Record<string, keyof CredentialSpecJson>> = {
  config: 'Config',
  file: 'File',
  registry: 'Registry',
}
