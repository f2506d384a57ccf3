// Converts the names of a service's secrets, configs and networks to IDs, because the API requires
// IDs.

import { type ApiClient, formatFilters } from '../api.ts'
import type {
  ConfigReferenceJson,
  NetworkAttachmentJson,
  NetworkJson,
  ObjectJson,
  SecretReferenceJson,
} from '../api-json.ts'
import { invalid } from '../flags/invalid.ts'
import type { FileOption } from '../flags/reference.ts'
import { compareText } from '../output/natural-order.ts'

/** Returns the ID of a swarm-scoped network, given its name or ID. */
export async function networkId(api: ApiClient, name: string): Promise<string> {
  const query = { scope: 'swarm' }
  return (await api.get<NetworkJson>(`/networks/${encodeURIComponent(name)}`, { query })).Id
}

/** Replaces network names with IDs, and sorts the attachments by ID. */
export async function resolveNetworks(
  api: ApiClient,
  networks: readonly NetworkAttachmentJson[],
): Promise<readonly NetworkAttachmentJson[]> {
  const resolved: NetworkAttachmentJson[] = []
  for (const network of networks) {
    resolved.push({ ...network, Target: await networkId(api, network.Target ?? '') })
  }
  return resolved.toSorted((one, other) => compareText(one.Target ?? '', other.Target ?? ''))
}

/**
 * Looks up the IDs of secrets. Throws if two secrets have the same target path in the container, or
 * if a secret does not exist.
 */
export async function resolveSecrets(
  api: ApiClient,
  references: readonly FileOption[],
): Promise<readonly SecretReferenceJson[]> {
  checkTargets(references, 'secret')
  const ids = await idsByName(api, 'secret', references)
  return references.map(({ name, file }) => ({
    File: file,
    SecretID: ids.get(name) ?? '',
    SecretName: name,
  }))
}

/**
 * Looks up the IDs of configs. `runtime` names a config that is used as a credential spec instead
 * of being mounted as a file.
 */
export async function resolveConfigs(
  api: ApiClient,
  references: readonly FileOption[],
  runtime?: string,
): Promise<readonly ConfigReferenceJson[]> {
  checkTargets(references, 'config')
  const names = runtime === undefined ? references : [...references, { name: runtime }]
  const ids = await idsByName(api, 'config', names)
  const files = references.map(({ name, file }) => ({
    File: file,
    ConfigID: ids.get(name) ?? '',
    ConfigName: name,
  }))
  if (runtime === undefined) return files
  return [...files, { Runtime: {}, ConfigID: ids.get(runtime) ?? '', ConfigName: runtime }]
}

function checkTargets(references: readonly FileOption[], kind: 'secret' | 'config'): void {
  const targets = new Set<string>()
  for (const { name, file } of references) {
    if (targets.has(file.Name)) throw invalid(`duplicate ${kind} target for ${name} not allowed`)
    targets.add(file.Name)
  }
}

async function idsByName(
  api: ApiClient,
  kind: 'secret' | 'config',
  references: readonly { readonly name: string }[],
): Promise<ReadonlyMap<string, string>> {
  if (references.length === 0) return new Map()
  const names = [...new Set(references.map(({ name }) => name))]
  const filters = formatFilters({ name: names })
  const objects = await api.get<readonly ObjectJson[]>(`/${kind}s`, { query: { filters } })
  const ids = new Map(objects.map((object) => [object.Spec?.Name ?? '', object.ID]))
  const missing = names.find((name) => !ids.has(name))
  if (missing !== undefined) throw invalid(`${kind} not found: ${missing}`)
  return ids
}
