// Tests the batching and the retries of a node's reports about its volume groups.

import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { ReportSender } from '../../../agent/volume/report-sender.ts'
import type { NodeId, VolumeGroupId } from '../../../core/base/id.ts'
import type { GroupReport } from '../../../core/object/volume/storage-order.ts'
import { manualClock } from '../../support/memory-net.ts'

const key = { id: 'group' as VolumeGroupId, epoch: 1 }
const copied = (ageMs: number): GroupReport => ({
  ...key,
  type: 'copied',
  nodeId: 'n2' as NodeId,
  ageMs,
})
const flushed: GroupReport = { ...key, type: 'flushed' }

function openSender() {
  const { after, steadyMs, advance } = manualClock()
  const leader = { isReachable: true, batches: [] as (readonly GroupReport[])[] }
  const submit = async (reports: readonly GroupReport[]): Promise<void> => {
    if (!leader.isReachable) throw new Error('no leader')
    leader.batches.push(reports)
  }
  const sender = new ReportSender(submit, { ...systemClock, after, bootMs: steadyMs })
  const pass = async (ms: number): Promise<void> => {
    advance(ms)
    await setImmediate()
  }
  return { sender, leader, pass }
}

t.test('routine reports are sent once a minute, with their current age', async (t) => {
  const { sender, leader, pass } = openSender()
  sender.report(copied(0), { isUrgent: true })
  await pass(0)
  sender.report(copied(1), { isUrgent: false })
  await pass(20_000)
  sender.report(copied(5), { isUrgent: false })
  await pass(39_999)
  t.same(leader.batches, [[copied(0)]])
  await pass(1)
  t.same(leader.batches, [[copied(0)], [copied(40_005)]])
})

t.test('a report is repeated until the leader accepts it', async (t) => {
  const { sender, leader, pass } = openSender()
  leader.isReachable = false
  const delivered = sender.deliver(flushed, new AbortController().signal)
  await pass(0)
  leader.isReachable = true
  await pass(1_000)
  await delivered
  await pass(120_000)
  t.same(leader.batches, [[flushed]])
})

t.test('the report of a replaced order is never sent later', async (t) => {
  const { sender, leader, pass } = openSender()
  const order = new AbortController()
  leader.isReachable = false
  const delivered = sender.deliver(flushed, order.signal)
  await pass(0)
  order.abort()
  await t.rejects(delivered)
  leader.isReachable = true
  await pass(120_000)
  t.same(leader.batches, [])
})

t.test('the pause before a retry begins when the attempt has timed out', async (t) => {
  const { after, steadyMs, advance, randomBytes } = manualClock()
  const sentAtMs: number[] = []
  const timeOut = (): Promise<void> => {
    sentAtMs.push(steadyMs())
    return new Promise((_, reject) => after(10_000, reject))
  }
  const sender = new ReportSender(timeOut, { ...systemClock, after, randomBytes, bootMs: steadyMs })
  sender.report(flushed, { isUrgent: true })
  while (sentAtMs.length < 3) {
    advance(125)
    await setImmediate()
  }
  t.same(sentAtMs, [0, 10_125, 20_375])
})
