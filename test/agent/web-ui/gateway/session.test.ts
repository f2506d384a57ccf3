// Tests the tokens of web UI sessions, and the limit on login attempts.

import t from 'tap'
import { checkSession, makeSession } from '../../../../agent/web-ui/gateway/session.ts'
import { limitLogins } from '../../../../agent/web-ui/server/login-limit.ts'
import { asId, type CredentialId } from '../../../../core/base/id.ts'
import { limits } from '../../../../core/base/limits.ts'
import { reportedFeatures } from '../../../../core/schedule/features.ts'
import { open } from '../../../core/machine/support/one-service.ts'

function openSession(lifetimeMs?: number) {
  const cluster = open()
  cluster.plugins = reportedFeatures('docker')
  cluster.startWorker('n1')
  cluster.advance(1_000)
  const enable = (domain: string) => cluster.submit({ type: 'web-ui.enable', domain })
  const createKey = (name: string, role: 'read' | 'admin') => {
    const key = {
      name,
      rights: { role },
      secretHash: name.repeat(64),
      ...(lifetimeMs && { lifetimeMs }),
    }
    return asId<CredentialId>(cluster.submit({ type: 'key.create', ...key }).id)
  }
  enable('ui.lan')
  const [id, adminId, nowMs] = [createKey('a', 'read'), createKey('b', 'admin'), cluster.nowMs]
  const token = makeSession(cluster.view, id, nowMs)
  const check = (afterMs = 0, text = token) => checkSession(cluster.view, text, nowMs + afterMs)
  return { cluster, enable, id, adminId, token, check }
}

const ended = { code: 'unauthenticated' }

t.test('a session lasts a week, but not longer than its key', async (t) => {
  const lasting = openSession()
  t.equal(lasting.check(limits.uiSessionMs - 1), lasting.id)
  t.throws(() => lasting.check(limits.uiSessionMs), ended)
  const brief = openSession(3_600_000)
  t.equal(brief.check(3_000_000), brief.id)
  t.throws(() => brief.check(3_600_000), /access key a has expired/)
})

t.test('a changed token is refused', async (t) => {
  const { token, id, adminId, check } = openSession()
  const changed = [...token].map(
    (one, at) => token.slice(0, at) + (one === '9' ? '8' : '9') + token.slice(at + 1),
  )
  for (const text of [
    ...changed,
    token.replace(id, adminId),
    `${token}.x`,
    token.slice(0, -1),
    '',
    '..',
  ])
    t.throws(() => check(0, text), ended)
})

t.test('disabling or moving the address ends all sessions', async (t) => {
  const { cluster, enable, check, id } = openSession()
  cluster.advance(1_000)
  enable('ui.lan')
  t.equal(check(), id, 'a repeated command changes nothing')
  enable('other.lan')
  t.throws(check, ended)
  cluster.submit({ type: 'web-ui.disable' })
  t.throws(check, { code: 'unavailable' })
  enable('ui.lan')
  t.throws(check, ended)
})

t.test('login attempts are limited for each address or IPv6 network, for one minute', async (t) => {
  let nowMs = 0
  const limited = limitLogins({ bootMs: () => nowMs })
  const logIn = (address: string) => limited(address, async () => 'token')
  for (let count = 0; count < limits.uiLoginsPerMinuteMax; count++)
    await Promise.all([logIn('192.0.2.1'), logIn(`2001:db8::${count}`)])
  for (const address of ['192.0.2.1', '2001:db8::ffff'])
    await t.rejects(logIn(address), { code: 'resource-exhausted' })
  for (const address of ['192.0.2.2', '2001:db8:0:1::1']) t.equal(await logIn(address), 'token')
  nowMs = 60_000
  t.equal(await logIn('192.0.2.1'), 'token')
})
