// Contains the readers for option forms that only Docker Compose supports. The forms that `docker
// stack` supports are in syntax.ts.

import { withoutCredentials } from '../base/url-credentials.ts'
import { devicesLabel, hostAccessOf, quoteDevicePath } from '../object/host-access.ts'
import { isCdiName } from '../spec/hardware.ts'
import type { ComposeEnvFile, Extends, Include } from './compose-file.ts'
import { isRemote } from './include.ts'
import { flag, isMapping, list, parsed, type Reader, table, text } from './reader.ts'
import { textOrList } from './syntax.ts'

/** Reads a path on this machine, and rejects remote locations. */
const localPath: Reader<string> = (value, spot) => {
  const path = text(value, spot)
  if (path === undefined || !isRemote(path)) return path
  return spot.reject(
    `is not a local file (${withoutCredentials(path)}): download it first, and give its local path`,
  )
}

const localPaths: Reader<readonly string[]> = (value, spot) =>
  Array.isArray(value) ? list(localPath)(value, spot) : one(localPath(value, spot))

function one<T>(value: T | undefined): readonly T[] | undefined {
  return value === undefined ? undefined : [value]
}

const longEnvFile = table(
  { path: text, required: flag, format: text },
  { kept: ['required'], required: ['path'] },
)

/**
 * Reads `env_file`, which is a single path or a list. Each item of the list is a path or a mapping.
 */
export const envFiles: Reader<readonly (string | ComposeEnvFile)[]> = (value, spot) => {
  if (!Array.isArray(value)) return textOrList(value, spot)
  return list((item, here) => {
    if (!isMapping(item)) return text(item, here)
    const file = longEnvFile(item, here) as ComposeEnvFile | undefined
    if (file?.format === undefined || file.format === 'raw') return file
    return here.at('format').reject(`must be "raw" or omitted, not ${JSON.stringify(file.format)}`)
  })(value, spot)
}

const longExtends = table({ service: text, file: localPath }, { required: ['service'] })

/** Reads `extends`, which is a mapping or the name of a service in the same file. */
export const extension: Reader<Extends> = (value, spot) =>
  typeof value === 'string' ? { service: value } : (longExtends(value, spot) as Extends | undefined)

const longInclude = table(
  { path: localPaths, project_directory: text, env_file: localPaths },
  { required: ['path'] },
)

/** Reads an `include` entry, which is a path or a mapping. */
export const inclusion: Reader<Include> = (value, spot) => {
  if (isMapping(value)) return longInclude(value, spot) as Include | undefined
  const path = localPath(value, spot)
  return path === undefined ? undefined : { path: [path] }
}

const longDevice = table(
  { source: text, target: text, permissions: text },
  { required: ['source'] },
)

/**
 * Reads a device, which is a mapping or a string in `docker run` syntax, such as
 * `/dev/a:/dev/b:rw`, or the name of a CDI device, such as `nvidia.com/gpu=all`.
 */
export const device: Reader<string> = (value, spot) => {
  const { source, target, permissions } = isMapping(value) ? (longDevice(value, spot) ?? {}) : {}
  const name = isMapping(value) && (target ?? source) === source ? source : value
  if (typeof name === 'string' && isCdiName(name)) return name
  const fields = [source, target ?? source, permissions]
    .filter((part) => part !== undefined)
    .map(String)
  // Releases accepted permissions at the end of the target, and such a task must not change.
  const isPlain = /^[^:,]+:[^:,]+:[rwm]{1,3}$/.test(fields.join(':'))
  const short = isMapping(value)
    ? (isPlain ? fields : fields.map(quoteDevicePath)).join(':')
    : value
  if (typeof short === 'string' && /^(?!"\/)[^/]+\/[^/=]+=/.test(short)) {
    return spot.reject(
      `${short} is not a valid CDI device: write VENDOR/CLASS=NAME, without a target or permissions`,
    )
  }
  return parsed((string) => {
    hostAccessOf({ [devicesLabel]: string })
    return string
  })(short, spot)
}

const pullPolicy = /^(?:always|missing|if_not_present|never|build|refresh|daily|weekly|every_\w+)$/

/** Reads `pull_policy`, which controls when an image is pulled. */
export const pullPolicyReader: Reader<string> = (value, spot) => {
  const policy = text(value, spot)
  if (policy === undefined || pullPolicy.test(policy)) return policy
  return spot.reject(`must be always, missing or never, not ${JSON.stringify(policy)}`)
}

/** Reads a platform such as "linux/arm64/v8". */
export const platform: Reader<string> = (value, spot) => {
  const name = text(value, spot)
  if (name === undefined || name === '' || /^[a-z]+(\/\w+){0,2}$/.test(name)) return name
  return spot.reject(
    `must have the form OS/ARCHITECTURE, such as linux/arm64, not ${JSON.stringify(name)}`,
  )
}

/**
 * Reads `runtime`. The runtime nvidia is a request for GPUs (service/hardware.ts). Any other runtime
 * than runc must be configured as the default of a node's engine.
 */
export const runtime: Reader<string> = (value, spot) => {
  const name = text(value, spot)
  if (name === undefined || name === '' || name === 'runc') return undefined
  if (name === 'nvidia') return name
  return spot.reject(
    `${name} is not supported: make it the default runtime of the engine on some nodes, and place the service there`,
  )
}
