// Chooses the registry login for a service's automatic rollback. Nodes send that login to the registry of
// the restored image, which another author may have chosen.

import { defined } from '../base/defined.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { parseImage } from '../spec/image.ts'
import { registryOfAuth } from '../spec/registry-login.ts'

/** Returns the service without the login for its present registry, if `target` uses another one. */
export function withLoginFor(service: Service, target: ServiceSpec): Service {
  const [from, to] = [service.spec, target].map(
    ({ task }) => parseImage(task.container.image)?.domain,
  )
  if (from === to) return service
  const { registryAuth: present, previousRegistryAuth: previous, ...rest } = service
  const registryAuth = [present, previous].find(
    (auth) => auth !== undefined && registryOfAuth(auth) !== from,
  )
  return { ...rest, ...defined({ registryAuth }) }
}
