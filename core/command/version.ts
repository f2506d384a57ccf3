// Implements the API's optimistic locking, in which an update states the version of the object that
// the client read.

import { CodedError } from '../base/error.ts'

/**
 * Throws `out-of-sequence`, with Swarm's message, if the object has changed since the given
 * version. For a service, only changes to the spec count, so the progress of a rolling update
 * causes no conflict.
 */
export function checkVersion(
  object: { readonly version: number; readonly specVersion?: number },
  version: number,
): void {
  const { specVersion: oldest = object.version } = object
  if (oldest <= version && version <= object.version) return
  throw new CodedError('out-of-sequence', 'update out of sequence', {
    detail: { version, newest: object.version },
  })
}
