// Tests that handlers are added to and removed from a node's handler table without being lost.

import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { certificateHandlers } from '../../../agent/manager/certificate-service.ts'
import {
  addHandlers,
  type HandlerTable,
  removeHandlers,
} from '../../../agent/manager/handler-table.ts'

const empty = (): HandlerTable => ({ messages: {}, requests: {}, streams: {} })

t.test('the certificate handlers are added to the table and removed again', async (t) => {
  const table = empty()
  const part = certificateHandlers(() => t.fail('no request is made') as never, {
    clock: systemClock,
  })
  addHandlers(table, [part])
  t.same(Object.keys(table.requests), ['node.certify', 'node.rekey'])
  removeHandlers(table, [part])
  t.same(table, empty())
})

t.test('adding handlers that are not grouped by type throws', async (t) => {
  const bare = { 'node.certify': { from: [], handle: async () => undefined } }
  t.throws(() => addHandlers(empty(), [bare as never]), /node\.certify/)
})
