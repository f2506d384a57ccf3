// Errors that the parts of the multiplexer share.

import { CodedError } from '../../core/base/error.ts'

/**
 * Returns the error for a protocol violation, which closes the connection. `what` is the text that
 * follows "the peer" in the error message.
 */
export function protocolError(what: string): CodedError {
  return new CodedError('bad-request', `the peer ${what}`)
}

export function limitReached(what: 'requests' | 'streams', count: number): CodedError {
  return new CodedError('resource-exhausted', `${count} ${what} are open, which is the limit`)
}

/** Returns the error for a request that was canceled. */
export function canceledError(kind: string): CodedError {
  return new CodedError('unavailable', `${kind} was cancelled`)
}
