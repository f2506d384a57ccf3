// Tests that forward authentication fails closed and logs the reason, with a simulated clock.

import t from 'tap'
import type { Exchange } from '../../../../net/web/exchange.ts'
import { authServerOf } from '../../../../net/web/guards/auth-server.ts'
import {
  authMsMax,
  ForwardAuthenticator,
  type GuardedRequest,
} from '../../../../net/web/guards/forward-auth.ts'

function open(url: string): { events: string[]; check: () => void; expire: (ms: number) => void } {
  const events: string[] = []
  const authenticator = new ForwardAuthenticator({
    outside: {
      send: () => {
        events.push('asked')
        return { resume: () => undefined, abort: () => events.push('withdrawn') }
      },
    },
    nowMs: () => 0,
    log: (_level, _event, fields) => events.push(`${fields?.reason}`),
  })
  const request = {
    exchange: { answer: ({ status }) => void events.push(`${status}`) } as Exchange,
    head: { method: 'GET', authority: 'a.test', fields: [] },
    found: { target: '/', origin: { address: '192.0.2.1' }, route: { upstream: { proxies: [] } } },
    admit: () => events.push('admitted'),
  } as unknown as GuardedRequest
  const server = authServerOf({ url, copiedHeaders: [] })
  return {
    events,
    check: () => authenticator.check(server, request),
    expire: (nowMs) => authenticator.expire(nowMs),
  }
}

t.test('a name without a dot is never looked up outside the cluster', async (t) => {
  for (const name of ['auth', 'localhost', 'My_Auth']) {
    const { events, check } = open(`http://${name}:9091/verify`)
    check()
    check()
    t.strictSame(events, [`${name}: no service has this name`, '503', '503'])
  }
})

t.test('a server that does not respond in time causes status 504', async (t) => {
  const { events, check, expire } = open('https://auth.test/')
  check()
  expire(authMsMax - 1)
  t.strictSame(events, ['asked'])
  expire(authMsMax)
  expire(2 * authMsMax)
  const reason = 'auth.test: it did not respond within 15 seconds'
  t.strictSame(events, ['asked', 'withdrawn', reason, '504'])
})
