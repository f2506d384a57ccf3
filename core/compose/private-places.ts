// Lists the places in a Compose file whose values may hold passwords. Messages about a file appear in
// CI logs, revisions and alerts, so they name such a place and never quote its value.

import type { DocumentPath } from './place.ts'

/** Everything below these keys is private. */
const privateKeys =
  /^(x-.*|command|entrypoint|environment|test|post_start|pre_stop|labels|annotations|options|driver_opts|args|context|additional_contexts|dockerfile_inline|content)$/

/** A user may write the private value directly under these keys. */
const privateParents = /^(healthcheck|logging|build)$/

export function mayHoldPassword(place: DocumentPath): boolean {
  // The second key is the name of a service or another object.
  const keys = place.toSpliced(1, 1).map(String)
  return keys.some((key) => privateKeys.test(key)) || privateParents.test(keys.at(-1) ?? '')
}
