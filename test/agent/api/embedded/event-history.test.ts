// Tests the size of the event history. test/e2e/api/differential compares its events with Docker's.

import t from 'tap'
import { EngineEvents } from '../../../../agent/api/embedded/event-history.ts'

t.test('only the last 256 events are kept', async (t) => {
  const events = new EngineEvents({ nowMs: () => 1 })
  for (let count = 0; count < 1_000; count++) events.addVolume('create', `v${count}`)
  t.same([events.recent().length, events.recent()[0]?.id], [256, 'v744'])
})
