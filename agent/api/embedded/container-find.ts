// Looks up the container that a request refers to.

import { CodedError } from '../../../core/base/error.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import type { EngineRequestContext } from './request-context.ts'

/** Finds a container by ID, ID prefix or name. Throws `not-found` with Docker's message. */
export function requireContainer(call: EngineRequestContext, reference: string): Container {
  const found = call.parts.runtime.containers.find(reference)
  if (found !== undefined) return found
  throw new CodedError('not-found', `No such container: ${reference}`)
}
