// The token in the cookie of a web UI session. Its signature depends on the cluster key, which only
// managers have, and on the period in which the address is enabled.
//
//   KEY_ID.END_MS.SIGNATURE

import { CodedError } from '../../../core/base/error.ts'
import { asId, type CredentialId } from '../../../core/base/id.ts'
import { limits } from '../../../core/base/limits.ts'
import { encodeText } from '../../../core/base/text.ts'
import { usableKey } from '../../../core/command/access/usable-key.ts'
import type { View } from '../../../core/store/view.ts'
import { hmacSha256 } from '../../../net/secure/crypto.ts'
import { isSameSecret } from '../../../net/secure/join-token.ts'

/** `nowMs` is the leader's time of day. Throws `unavailable` if the address is disabled. */
export function makeSession(view: View, id: CredentialId, nowMs: number): string {
  return signed(view, `${id}.${Math.floor(nowMs) + limits.uiSessionMs}`)
}

/** Returns the session's access key. Throws `unauthenticated` or `unavailable`. */
export function checkSession(view: View, token: string, nowMs: number): CredentialId {
  const [id = '', endMs = ''] = token.split('.')
  if (!isSameSecret(signed(view, `${id}.${endMs}`), token) || nowMs >= Number(endMs))
    throw new CodedError('unauthenticated', 'the session has ended')
  return usableKey(view, asId<CredentialId>(id), nowMs).id
}

function signed(view: View, claim: string): string {
  const { key, webUi } = view.cluster() ?? {}
  if (key === undefined || webUi === undefined)
    throw new CodedError('unavailable', 'this manager does not serve the web UI now')
  const message = encodeText(`skep web UI session ${webUi.domain} ${webUi.sinceMs} ${claim}`)
  return `${claim}.${Buffer.from(hmacSha256(key.privateKey, message)).toString('base64url')}`
}
