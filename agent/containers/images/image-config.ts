// The configuration of an image: the JSON document whose digest is the image's id. It says what the
// image runs, and which layers it is made of.
//
//   {"architecture": "amd64", "os": "linux", "config": {"Cmd": [...]},
//    "rootfs": {"type": "layers", "diff_ids": ["sha256:..."]}, "history": [...]}
//
// Written by all kinds of builders, so it is read with care: what is missing or of another type
// counts as empty; what cannot be right is refused.

import { CodedError } from '../../../core/base/error.ts'
import {
  type JsonRecord,
  list,
  number,
  parseJson,
  record,
  text,
  texts,
} from '../../../core/base/loose-json.ts'
import type { HealthConfig } from '../../../core/object/service.ts'

/** What containers of an image get unless their configuration differs. */
export interface ImageConfig {
  readonly entrypoint: readonly string[]
  readonly cmd: readonly string[]
  /** NAME=value */
  readonly env: readonly string[]
  /** "user", "uid", "user:group"; '' is root. */
  readonly user: string
  /** '' is the root folder. */
  readonly workingDir: string
  /** Folders that are to be volumes. */
  readonly volumes: readonly string[]
  /** "8080/tcp" */
  readonly exposedPorts: readonly string[]
  readonly labels: Readonly<Record<string, string>>
  /** "SIGQUIT" or a number; '' means SIGTERM. */
  readonly stopSignal: string
  readonly healthcheck?: HealthConfig
}

/** All that the document says. */
export interface ImageDocument {
  readonly config: ImageConfig
  readonly architecture: string
  readonly os: string
  readonly variant: string
  readonly created: string
  readonly author: string
  /** Digests of the unpacked layers, the lowest one first. */
  readonly diffIds: readonly string[]
  /** The document itself, for `inspect` and `history`. */
  readonly json: JsonRecord
}

/** Overlayfs takes that many, and so does Docker. */
const layersMax = 127
const digestPattern = /^sha256:[a-f0-9]{64}$/

/** Reads the document. Throws invalid-argument for one that describes no image for Linux. */
export function parseImageDocument(source: string): ImageDocument {
  const json = record(parseJson(source))
  const rootfs = record(json['rootfs'])
  const diffIds = list(rootfs['diff_ids']).map(text)
  const wrong = diffIds.find((id) => !digestPattern.test(id))
  if (wrong !== undefined || rootfs['type'] !== 'layers') {
    throw new CodedError(
      'invalid-argument',
      `the image's configuration lists no layers by their digests${wrong === undefined ? '' : ` (${JSON.stringify(wrong)})`}: build it again with a current builder`,
    )
  }
  if (diffIds.length > layersMax) {
    throw new CodedError(
      'too-large',
      `the image has ${diffIds.length} layers, ${layersMax} are allowed: join some of its build steps`,
    )
  }
  return {
    config: readConfig(record(json['config'])),
    architecture: text(json['architecture']),
    os: text(json['os']) || 'linux',
    variant: text(json['variant']),
    created: text(json['created']),
    author: text(json['author']),
    diffIds,
    json,
  }
}

function readConfig(json: JsonRecord): ImageConfig {
  const health = record(json['Healthcheck'])
  return {
    entrypoint: words(json['Entrypoint']),
    cmd: words(json['Cmd']),
    env: words(json['Env']),
    user: text(json['User']),
    workingDir: text(json['WorkingDir']),
    volumes: Object.keys(record(json['Volumes'])),
    exposedPorts: Object.keys(record(json['ExposedPorts'])),
    labels: texts(json['Labels']),
    stopSignal: text(json['StopSignal']),
    ...(words(health['Test']).length === 0 ? {} : { healthcheck: readHealth(health) }),
  }
}

function readHealth(json: JsonRecord): HealthConfig {
  return {
    test: words(json['Test']),
    intervalNs: number(json['Interval']),
    timeoutNs: number(json['Timeout']),
    startPeriodNs: number(json['StartPeriod']),
    startIntervalNs: number(json['StartInterval']),
    retries: number(json['Retries']),
  }
}

function words(value: unknown): readonly string[] {
  return list(value).filter((item) => typeof item === 'string')
}
