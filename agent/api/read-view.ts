// Provides the view of the store for read-only routes. While there is no leader, these routes serve
// this manager's local state and mark the response as stale. A client can opt out with a request
// header.
//
//   Skep-Stale: 5120          response: there has been no leader for this many milliseconds
//   Skep-Read: strict         request: fail with status 503 instead of returning stale data

import { CodedError } from '../../core/base/error.ts'
import type { View } from '../../core/store/view.ts'
import type { ClusterRequestContext } from './cluster-context.ts'

export const staleHeader = 'Skep-Stale'
const waitedFor: readonly string[] = ['no-leader', 'timeout']

/**
 * Returns a view for reading. Throws the errors of ControlApi.read, or `unavailable` if a strict
 * read is not possible.
 */
export async function readView(call: ClusterRequestContext): Promise<View> {
  return (await readKnown(call)).view
}

/**
 * Works like `readView`, and sets `doubt` if the view may be stale. A stale view must not be used
 * to reject a change.
 */
export async function readKnown({
  api,
  request,
  response,
}: ClusterRequestContext): Promise<{ readonly view: View; readonly doubt?: CodedError }> {
  try {
    return { view: await api.backend.read() }
  } catch (error) {
    if (!(error instanceof CodedError) || !waitedFor.includes(error.code)) throw error
    if (request.headers['skep-read'] === 'strict') {
      throw new CodedError('unavailable', error.message, { cause: error })
    }
    const { view, ageMs } = api.backend.stale()
    // A manager that has not replayed its log yet has no state to serve.
    if (view.cluster() === undefined) throw error
    response.setHeader(staleHeader, ageMs)
    return { view, doubt: error }
  }
}
