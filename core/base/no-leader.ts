// Creates the error for a cluster without a leader. The error has Swarm's message, because users
// and scripts rely on that text.

import { CodedError } from './error.ts'

/** The part of the message that clients search for. */
export const noLeaderSentence = 'The swarm does not have a leader.'

/**
 * Returns the no-leader error. `isUntried` means that the command certainly had no effect and can
 * be retried.
 */
export function noLeader(detail: { readonly isUntried?: true } = {}): CodedError {
  return new CodedError(
    'no-leader',
    `${noLeaderSentence} It's possible that too few managers are online. Make sure more than half of the managers are online.`,
    { detail },
  )
}
