// What a container was asked to be, in the JSON of Docker's API: kept beside it as it came, and shown
// again by `docker inspect`. What it is comes from its configuration (container.ts).

import type { JsonRecord } from '../../../core/base/loose-json.ts'
import type { Runtime } from './runtime.ts'

/** The body of the request that made the container; empty if there is none. */
export function loadCreateRequest(
  { runtime }: { readonly runtime: Pick<Runtime, 'containers'> },
  id: string,
): JsonRecord {
  return runtime.containers.find(id) === undefined ? {} : runtime.containers.requestOf(id)
}
