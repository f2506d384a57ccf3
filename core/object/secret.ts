// Secrets and configs hold data that tasks receive as files. The managers send a secret's data only
// to nodes with a task that needs it. A config's data can also be read through the API.

import type { ConfigId, SecretId } from '../base/id.ts'
import type { Annotations, Meta } from './meta.ts'

/**
 * If a secret has this label with the value `false`, the secret must not be stored on a worker's
 * disk.
 */
export const offlineLabel = 'skep.offline'
/**
 * If the cluster has this label with the value `false`, no secret may be stored on a worker's disk.
 */
export const offlineSecretsLabel = 'skep.offline-secrets'
/**
 * The label that marks a secret or config as one version of a stack's secret or config. Its value
 * is the name that the stack uses, without the version.
 */
export const versionLabel = 'skep.version-of'
/**
 * If a secret is created with this label and the value `age`, its data is an age file. The manager
 * that receives the request decrypts the file, and the cluster stores the plaintext.
 */
export const encryptedLabel = 'skep.encrypted'

/** The API rejects an empty secret or config, so a stack stores this template, which expands to nothing. */
export const emptyTemplate = '{{""}}'

export interface SecretDriver {
  readonly name: string
  readonly options: Readonly<Record<string, string>>
}

export interface SecretSpec extends Annotations {
  readonly data: Uint8Array
  readonly driver?: SecretDriver
  readonly templating?: SecretDriver
}

export interface ConfigSpec extends Annotations {
  readonly data: Uint8Array
  readonly templating?: SecretDriver
}

export interface Secret extends Meta<SecretId> {
  readonly kind: 'secret'
  readonly spec: SecretSpec
}

export interface Config extends Meta<ConfigId> {
  readonly kind: 'config'
  readonly spec: ConfigSpec
}

/** Removes the digest that a deployment appends to the name of an edited secret. */
export function unversionedName(name: string): string {
  return name.replace(/\.[0-9a-f]{10}$/, '')
}
