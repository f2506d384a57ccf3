// Read view: how routes that only show something come to what they show. While no manager leads,
// they show what this one knows, and mark it by a header; a client that does not want that sends another.
//
//   Skep-Stale: 5120          answer: for so many milliseconds there has been no leader
//   Skep-Read: strict         request: up to date or not at all (status 503)

import { CodedError } from '../../core/base/error.ts'
import type { View } from '../../core/store/view.ts'
import type { ClusterRequestContext } from './cluster-context.ts'

export const staleHeader = 'Skep-Stale'
const waitedFor: readonly string[] = ['no-leader', 'timeout']

/** A view for reading. Throws what Backend.read throws; `unavailable` if none is up to date. */
export async function readView(call: ClusterRequestContext): Promise<View> {
  return (await readKnown(call)).view
}

/** The same, with why it may be old: then no change can be refused by it. */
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
    // One that has not read its log yet knows nothing at all.
    if (view.cluster() === undefined) throw error
    response.setHeader(staleHeader, ageMs)
    return { view, doubt: error }
  }
}
