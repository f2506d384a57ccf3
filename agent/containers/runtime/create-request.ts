// Gives access to the API request that created a container. The request is stored unchanged for
// `docker inspect`. The runtime itself uses the resolved config (see container.ts).

import type { JsonRecord } from '../../../core/base/loose-json.ts'
import type { Runtime } from './runtime.ts'

/**
 * Returns the body of the request that created the container, or an empty object if there is none.
 */
export function loadCreateRequest(
  { runtime }: { readonly runtime: Pick<Runtime, 'containers'> },
  id: string,
): JsonRecord {
  return runtime.containers.find(id) === undefined ? {} : runtime.containers.requestOf(id)
}
