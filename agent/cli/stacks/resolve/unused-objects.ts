// Handles the secrets and configs that no service uses. Compose ignores them, so their absence must
// not stop a deployment.

import { defined } from '../../../../core/base/defined.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { ComposeFile, ComposeObject } from '../../../../core/compose/compose-file.ts'
import { hostSecretsOf } from '../../../../core/object/domains/host-labels.ts'
import { isNodeSecretName, nodeSecretLabel } from '../../../../core/object/node-secrets.ts'
import type { CliIo } from '../../cli-io.ts'

type Kind = 'secrets' | 'configs'

/** Returns the file without the secrets and configs that no service uses. */
export function withUsedObjects(file: ComposeFile): ComposeFile {
  const only = (kind: Kind) => {
    const used = usedKeys(file, kind)
    return Object.fromEntries(Object.entries(file[kind] ?? {}).filter(([key]) => used.has(key)))
  }
  return { ...file, secrets: only('secrets'), configs: only('configs') }
}

/**
 * Removes the unused secrets and configs whose file is missing, or that belong to a profile which is
 * not enabled. `whole` has the services of all profiles. Other unused objects are still deployed,
 * because a secret can be useful without a service, for example as the target of alerts.
 */
export async function withoutNeedlessObjects(
  io: CliIo,
  file: ComposeFile,
  whole: ComposeFile,
): Promise<ComposeFile> {
  const needed = async (kind: Kind): Promise<ComposeFile[Kind]> => {
    const [used, usedByAny] = [usedKeys(file, kind), usedKeys(whole, kind)]
    const kept: (readonly [string, ComposeObject])[] = []
    for (const [key, object] of Object.entries(file[kind] ?? {})) {
      if (!used.has(key) && (usedByAny.has(key) || (await isMissing(io, object)))) continue
      kept.push([key, object])
    }
    return file[kind] && Object.fromEntries(kept)
  }
  const [secrets, configs] = [await needed('secrets'), await needed('configs')]
  return { ...file, ...defined({ secrets, configs }) }
}

function usedKeys(file: ComposeFile, kind: Kind): ReadonlySet<string | undefined> {
  const keys = Object.values(file.services).flatMap((service) => {
    const mounted = (service[kind] ?? []).map(({ source }) => source)
    if (kind === 'configs') return [...mounted, service.credential_spec?.config]
    const labels = { ...service.labels, ...service.deploy?.labels }
    const ofSites = Object.keys((labels[nodeSecretLabel] && file.secrets) || {}).filter((key) =>
      isNodeSecretName(labels, key),
    )
    return [...mounted, ...ofSites, ...Object.values(hostSecretsOf(service.deploy?.labels ?? {}))]
  })
  return new Set(keys)
}

/** Reports whether an object without labels has a file that does not exist. */
async function isMissing(io: CliIo, { file, labels }: ComposeObject): Promise<boolean> {
  if (file === undefined || labels !== undefined) return false
  return await io.readFile(file, 1).then(
    () => false,
    (error: unknown) => error instanceof CodedError && error.detail['isMissing'] === true,
  )
}
