// Implements --service, which narrows a project to some services and their dependencies, as
// `docker compose up SERVICE` does. The manager treats the other services like those of a disabled profile.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { hostSecretsOf } from '../object/domains/host-labels.ts'
import { isNodeSecretName, nodeSecretLabel } from '../object/node-secrets.ts'
import { secretName } from '../object/stack-names.ts'
import { backupTargetLabel } from '../object/volume/storage-labels.ts'
import type { ComposeFile } from './compose-file.ts'
import { dependenciesIn } from './depends-on.ts'
import { applyProfiles } from './profiles.ts'
import { storageLabelsOf } from './service/bind-uses.ts'
import { ownerOf } from './service/namespaces.ts'

/** Returns the keys of the named services and their dependencies. Throws for an unknown name. */
export function selectServices(
  merged: ComposeFile,
  names: readonly string[],
  profiles: readonly string[],
): ReadonlySet<string> {
  const unknown = names.find((name) => !Object.hasOwn(merged.services, name))
  if (unknown !== undefined) {
    const known = Object.keys(merged.services).toSorted().join(', ') || 'none'
    const text = `--service ${JSON.stringify(unknown)}: the project has no such service; its services are ${known}`
    throw new CodedError('invalid-argument', text)
  }
  const implied = names.flatMap((name) => merged.services[name]?.profiles ?? [])
  // A service needs the services that it links to, even if Swarm's rules ignore the link itself.
  const { file } = applyProfiles({ ...merged, rules: 'compose' }, [...profiles, ...implied])
  const keys = new Set(names)
  for (const key of keys) {
    const service = file.services[key] ?? {}
    const needed = [
      ...Object.keys(dependenciesIn(service, file)),
      ownerOf(file, key),
      ...[service.pid, service.ipc].map((mode) => /^service:(.+)/.exec(mode ?? '')?.[1]),
    ]
    for (const other of needed)
      if (other !== undefined && Object.hasOwn(file.services, other)) keys.add(other)
  }
  return keys
}

/** Returns the file with only these services, and with only the objects that they use. */
export function narrowFile(
  whole: ComposeFile,
  keys: ReadonlySet<string>,
  stack: string,
): ComposeFile {
  const services = pick(whole.services, keys) ?? {}
  const all = Object.values(services)
  const sources = (kind: 'volumes' | 'secrets' | 'configs'): readonly (string | undefined)[] =>
    all.flatMap((service) => (service[kind] ?? []).map(({ source }) => source))
  const networks = all.flatMap(({ networks = {} }) =>
    Object.keys(networks).length === 0 ? 'default' : Object.keys(networks),
  )
  const credentials = all.map((service) => service.credential_spec?.config)
  return {
    ...whole,
    whole,
    services,
    ...defined({
      networks: pick(whole.networks, networks),
      volumes: pick(whole.volumes, sources('volumes')),
      secrets: pick(whole.secrets, [...sources('secrets'), ...secretsInLabels(whole, keys, stack)]),
      configs: pick(whole.configs, [...sources('configs'), ...credentials]),
    }),
  }
}

/** Returns the secrets of the services' domains, backups and sites. A label has their key or their full name. */
function secretsInLabels(
  file: ComposeFile,
  keys: ReadonlySet<string>,
  stack: string,
): readonly string[] {
  const all = [...keys].flatMap((key) => storageLabelsOf(file, key))
  const names = new Set(
    all.flatMap((labels) => [
      ...Object.values(hostSecretsOf(labels)),
      labels[backupTargetLabel]?.replace(/^secret:/, ''),
    ]),
  )
  const ofSites = all.filter((labels) => labels[nodeSecretLabel])
  return Object.entries(file.secrets ?? {}).flatMap(([key, secret]) =>
    names.has(key) ||
    names.has(secretName(stack, key, secret)) ||
    ofSites.some((labels) => isNodeSecretName(labels, key))
      ? key
      : [],
  )
}

/** Removes `env_file` from the other services, because Compose does not need their files either. */
export function withoutOtherEnvFiles(file: ComposeFile, keys: ReadonlySet<string>): ComposeFile {
  const services = Object.entries(file.services).map(
    ([key, service]) => [key, keys.has(key) ? service : { ...service, env_file: [] }] as const,
  )
  return { ...file, services: Object.fromEntries(services) }
}

function pick<T>(
  objects: Readonly<Record<string, T>> | undefined,
  keys: Iterable<string | undefined>,
): Readonly<Record<string, T>> | undefined {
  const wanted = new Set(keys)
  return objects && Object.fromEntries(Object.entries(objects).filter(([key]) => wanted.has(key)))
}
