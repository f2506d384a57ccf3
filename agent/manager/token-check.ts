// Token check: the role that the secret of a join token gives. Tokens may have been rotated a moment ago, so no node
// joins, and none is refused, before this manager has asked the leader how far the log is.
//
//   handshake   asks, so that a manager without a leader sends the node on to the next; not for a secret that is good
//               here, if the leader has just answered
//   request     always asks, once for all that came in 20 ms; these go on together, and share one commit

import { CodedError } from '../../core/base/error.ts'
import type { View } from '../../core/store/view.ts'
import type { CertificateRole } from '../../net/secure/certificate.ts'
import { isSameSecret } from '../../net/secure/join-token.ts'
import type { Clock } from '../base/clock.ts'
import type { LeaderClient } from './leader-client.ts'

/** Both throw no-leader, else in Swarm's words. */
export interface TokenCheck {
  readonly atHandshake: (secret: string) => Promise<CertificateRole>
  readonly atRequest: (secret: string) => Promise<CertificateRole>
}

/** One that comes after a pause goes at once. */
const gatherMs = 20
/** For so long after its answer the leader is taken to be there. */
const answeredMsMax = 200

export function createTokenCheck(
  leaderClient: () => Pick<LeaderClient, 'read' | 'stale'> | undefined,
  clock: Pick<Clock, 'after' | 'steadyMs'>,
): TokenCheck {
  let answeredAtMs = -Infinity
  let askedAtMs = -Infinity
  let nextRead: Promise<View | undefined> | undefined

  const read = async (): Promise<View | undefined> => {
    const view = await leaderClient()?.read({ isPatient: true })
    answeredAtMs = clock.steadyMs()
    return view
  }
  const readForAll = (): Promise<View | undefined> => {
    nextRead = undefined
    askedAtMs = clock.steadyMs()
    return read()
  }
  /** Never one that has begun already: the token may have been rotated since. */
  const sharedRead = (): Promise<View | undefined> => {
    const leftMs = askedAtMs + gatherMs - clock.steadyMs()
    if (nextRead === undefined && leftMs <= 0) return readForAll()
    nextRead ??= new Promise((resolve) => clock.after(leftMs, () => resolve(readForAll())))
    return nextRead
  }
  return {
    atHandshake: async (secret) => {
      const isLed = clock.steadyMs() - answeredAtMs < answeredMsMax
      const known = isLed ? findRole(leaderClient()?.stale().view, secret) : undefined
      return known ?? roleOf(await read(), secret)
    },
    atRequest: async (secret) => roleOf(await sharedRead(), secret),
  }
}

function findRole(view: View | undefined, secret: string): CertificateRole | undefined {
  const secrets = view?.cluster()?.joinSecrets
  if (secrets === undefined) return undefined
  if (isSameSecret(secret, secrets.worker)) return 'worker'
  return isSameSecret(secret, secrets.manager) ? 'manager' : undefined
}

function roleOf(view: View | undefined, secret: string): CertificateRole {
  if (view?.cluster() === undefined) {
    throw new CodedError('unavailable', 'this node is no manager that could let anybody join')
  }
  const role = findRole(view, secret)
  if (role !== undefined) return role
  throw new CodedError('invalid-argument', 'A valid join token is necessary to join this cluster')
}
