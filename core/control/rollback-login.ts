// Chooses the registry login for an older version of a service. Nodes send that login to the registry of
// the older image, which another author may have chosen.

import { defined } from '../base/defined.ts'
import type { Service, ServiceSpec, TaskVersion } from '../object/service.ts'
import { registryOfTask } from '../spec/image.ts'
import { registryOfAuth } from '../spec/registry-login.ts'

/** Returns the service without the login for its present registry, if `target` uses another one. */
export function withLoginFor(service: Service, target: ServiceSpec): Service {
  const from = registryOfTask(service.spec.task)
  if (from === registryOfTask(target.task)) return service
  const { registryAuth: present, previousRegistryAuth: previous, ...rest } = service
  const registryAuth = [present, previous].find(
    (auth) => auth !== undefined && registryOfAuth(auth) !== from,
  )
  return { ...rest, ...defined({ registryAuth }) }
}

/** Prefers the service's present login, which is newer, but is valid only for its own registry. */
export function loginOfVersion(service: Service, version: TaskVersion): string | undefined {
  const isSame = registryOfTask(version.spec) === registryOfTask(service.spec.task)
  return isSame ? service.registryAuth : version.registryAuth
}
