// Tests the warning about a box that has missed the renewal of its certificate.

import t from 'tap'
import { dayMs } from '../../../core/base/time.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { CertificateWorld } from '../machine/support/certificate-world.ts'
import { viewOf, worker } from './objects.ts'

const world = new CertificateWorld()
world.serve('pos.lan')
world.run(2_000)
const certificate = world.certificate('pos.lan')
const [web] = world.view.all('service')

/** The internal CA has issued its first certificate on day 0, and one that lasts a year every 183 days. */
function isReported({ downDay = 10, day = 0, scope = 'node' }): boolean {
  const [startMs, nowMs] = [(day - (day % 183)) * dayMs, day * dayMs]
  const signed = { ...certificate.signed, startMs, endMs: startMs + 366 * dayMs }
  const labels = { ...web.spec.labels, 'skep.ingress.scope': scope }
  const view = viewOf([
    world.view.cluster(),
    { ...web, spec: { ...web.spec, labels } },
    { ...certificate, createdAtMs: 0, signed },
    { ...worker('shop7'), status: { state: 'down', downAtMs: downDay * dayMs } },
  ])
  return conditionsOf(view, { nowMs }).conditions.some(({ message }) =>
    message.startsWith('The renewed certificate of pos.lan has not reached shop7.'),
  )
}

t.test('a box is reported from ten days before the certificate that it has expires', async (t) => {
  const days = [100, 200, 350, 360, 370, 600]
  t.same(
    days.filter((day) => isReported({ day })),
    [360, 370, 600],
  )
  t.notOk(isReported({ downDay: 190, day: 370 }), 'it has received the first renewal')
  t.notOk(isReported({ downDay: -1, day: 370 }), 'it has never had the domain')
  t.notOk(isReported({ day: 370, scope: 'cluster' }), 'it has no clients of its own')
})
