// Tests that a node's report on its published ports round-trips, and that invalid fields are
// rejected by name.

import t from 'tap'
import type { PortReport } from '../../../core/object/port-report.ts'
import { readPortReports } from '../../../net/wire/port-report.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const counts = { connections: 3, carried: 1, bytesIn: 30, bytesOut: 300, failures: 0 }
const backend = {
  taskId: nodeIdOf(1),
  place: '172.17.0.2',
  isHere: true,
  connectionsTotal: 3,
  ...counts,
  hidden: { 'the client is on loopback': 2 },
  isLeaving: false,
}
const report = {
  port: 8080,
  protocol: 'tcp',
  serviceName: 'web',
  state: 'listening',
  connections: 1,
  refused: 0,
  backends: [backend],
  totals: { ...counts, servedBytesIn: 30, servedBytesOut: 300, retries: 0 },
} as unknown as PortReport

const read = (...reports: readonly unknown[]): readonly PortReport[] =>
  readPortReports(JSON.stringify(reports))

t.test('a report round-trips, and unknown fields are dropped', async (t) => {
  t.same(read({ ...report, color: 'red' }), [report])
  t.same(read(), [])
})

t.test('an invalid report is rejected with the name of the field', async (t) => {
  for (const [sent, message] of [
    [{ ...report, totals: { ...report.totals, bytesIn: 'x' } }, /field bytesIn must be a whole/],
    [{ ...report, totals: undefined }, /totals must be a record/],
    [{ ...report, state: 'dancing' }, /field state/],
    [{ ...report, backends: [null] }, /backend must be a record/],
    [{ ...report, backends: [{ ...backend, taskId: '__proto__' }] }, /taskId is not an ID/],
    [{ ...report, backends: [{ ...backend, hidden: { x: -1 } }] }, /field x is -1/],
    [7, /report must be a record/],
  ] as const) {
    t.throws(() => read(sent), { code: 'bad-request', message })
  }
  t.throws(() => readPortReports('{'), { code: 'bad-request', message: /not valid JSON/ })
  t.throws(() => readPortReports('{}'), { code: 'bad-request', message: /reports must be a list/ })
})
