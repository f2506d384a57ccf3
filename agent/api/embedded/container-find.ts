// Looks up the container that a request refers to.

import type { Container } from '../../containers/runtime/containers.ts'
import type { EngineRequestContext } from './request-context.ts'

/** Finds a container by ID, ID prefix or name. Throws `not-found` with Docker's message. */
export function requireContainer(call: EngineRequestContext, reference: string): Container {
  return call.parts.runtime.containers.mustFind(reference)
}
