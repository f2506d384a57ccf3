// Limits the login attempts of each client. Access keys cannot be guessed, so the limit mainly keeps a
// client from filling the audit trail and from keeping the managers busy.

import { clientNetworkOf } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { minuteMs } from '../../../core/base/time.ts'
import type { Clock } from '../../base/clock.ts'

/** The oldest client is forgotten at this limit, so that many addresses cannot lock everyone out. */
const clientsMax = 10_000

/** Returns a function that runs a login, or throws `resource-exhausted`. */
export function limitLogins(
  clock: Pick<Clock, 'bootMs'>,
): <T>(address: string, logIn: () => Promise<T>) => Promise<T> {
  const clients = new Map<string, readonly number[]>()
  return async (address, logIn) => {
    const [client, nowMs] = [clientNetworkOf(address), clock.bootMs()]
    const recent = (clients.get(client) ?? []).filter((atMs) => nowMs - atMs < minuteMs)
    if (recent.length >= limits.uiLoginsPerMinuteMax) {
      const text = `${address} has made ${recent.length} login attempts within a minute, which is the limit: wait a minute, then try again`
      throw new CodedError('resource-exhausted', text)
    }
    clients.delete(client)
    clients.set(client, [...recent, nowMs])
    if (clients.size > clientsMax) clients.delete(clients.keys().next().value ?? '')
    return logIn()
  }
}
