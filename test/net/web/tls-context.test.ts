// Tests the rotation of session ticket keys.

import t from 'tap'
import { hourMs } from '../../../core/base/time.ts'
import { openSsl } from '../../../net/web/openssl.ts'
import { TlsContexts } from '../../../net/web/tls-context.ts'
import { certificateOf } from '../../support/web/web.ts'

const SSL_CTRL_GET_TLSEXT_TICKET_KEYS = 58

t.test('the ticket keys of a context are replaced every 12 hours', async (t) => {
  const contexts = new TlsContexts({ hasAes: true })
  t.teardown(() => contexts.close())
  contexts.rotateTicketKeys(0)
  const context = contexts.serverOf(certificateOf('shop.test')) ?? 0n
  const keysAfter = (hours: number): string => {
    const keys = Buffer.from(new ArrayBuffer(80))
    contexts.rotateTicketKeys(hours * hourMs)
    openSsl().SSL_CTX_ctrl(context, SSL_CTRL_GET_TLSEXT_TICKET_KEYS, 80n, keys)
    return keys.toString('hex')
  }
  const keys = [0, 11, 12, 23, 24].map(keysAfter)
  t.same(
    keys.map((one) => keys.indexOf(one)),
    [0, 0, 2, 2, 4],
  )
})
