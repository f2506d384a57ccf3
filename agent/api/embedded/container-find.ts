// The container that a request is about.

import { CodedError } from '../../../core/base/error.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import type { EngineRequestContext } from './request-context.ts'

/** By id, the beginning of one, or name. Throws not-found in Docker's words. */
export function presentContainer(call: EngineRequestContext, reference: string): Container {
  const found = call.parts.runtime.containers.find(reference)
  if (found !== undefined) return found
  throw new CodedError('not-found', `No such container: ${reference}`)
}
