// Provides the cluster state for read-only routes. While there is no leader, these routes serve
// this manager's local copy of the state and mark the response as stale. A client can refuse stale
// data with a request header.
//
//   Skep-Stale: 5120          response: there has been no leader for this many milliseconds
//   Skep-Read: strict         request: fail with status 503 instead of returning stale data

import { CodedError } from '../../core/base/error.ts'
import type { View } from '../../core/store/view.ts'
import type { ClusterRequestContext } from './cluster-context.ts'

type Reader = Pick<ClusterRequestContext, 'api' | 'request' | 'response'>

export const staleHeader = 'Skep-Stale'
const waitedFor: readonly string[] = ['no-leader', 'timeout']

/**
 * Returns the cluster state for a read-only route. Throws the errors of ControlApi.read. Throws
 * `unavailable` if the client sent `Skep-Read: strict` and only stale data is available.
 */
export async function readView(call: Reader): Promise<View> {
  return (await readKnown(call)).view
}

/**
 * Works like `readView`, and sets `doubt` if the returned cluster state may be out of date. Callers
 * must not reject a user's change on the basis of such a state.
 */
export async function readKnown({
  api,
  request,
  response,
}: Reader): Promise<{ readonly view: View; readonly doubt?: CodedError }> {
  try {
    return { view: await api.backend.read() }
  } catch (error) {
    if (!(error instanceof CodedError) || !waitedFor.includes(error.code)) throw error
    if (request.headers['skep-read'] === 'strict') {
      throw new CodedError('unavailable', error.message, { cause: error })
    }
    const { view, ageMs } = api.backend.stale()
    // A manager that has not replayed its Raft log yet has no cluster state to serve.
    if (view.cluster() === undefined) throw error
    response.setHeader(staleHeader, ageMs)
    return { view, doubt: error }
  }
}
