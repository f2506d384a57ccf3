// Tests which retired traffic processes are ended.

import t from 'tap'
import { chooseEnded, type Retired, retiredMsMax } from '../../../agent/traffic/succession.ts'

const busy = { retiredMs: 1_000, isIdle: false, isProven: true }
const older = { ...busy, retiredMs: 60_000 }
const failed = { ...busy, retiredMs: 10, isProven: false }

function survivors(retired: readonly Retired[], circumstances = {}): readonly Retired[] {
  const ended = chooseEnded(retired, { isOnTrial: false, isMemoryShort: false, ...circumstances })
  return retired.filter((one) => !ended.has(one))
}

t.test('one process stays while it has clients, for at most a day', async (t) => {
  t.same(survivors([older, busy]), [busy])
  t.same(survivors([older, { ...busy, isIdle: true }]), [older])
  t.same(survivors([{ ...busy, retiredMs: retiredMsMax }]), [])
  t.same(survivors([busy], { isMemoryShort: true }), [])
})

t.test('a trial evicts no process, whether it is running or has failed', async (t) => {
  t.same(survivors([older, busy], { isOnTrial: true, isMemoryShort: true }), [older, busy])
  t.same(survivors([failed, older]), [older])
  t.same(survivors([failed]), [failed])
})
