// Tests how often a node reports the progress of its downloads, and when a download has stalled.

import t from 'tap'
import { DownloadWatch } from '../../../agent/worker/download-watch.ts'
import { asId, type TaskId } from '../../../core/base/id.ts'
import type { ImageDownload } from '../../../core/object/image-download.ts'
import { manualClock } from '../../support/memory-net.ts'

/** Starts one task for each function, which returns the task's bytes at a time in milliseconds. */
function watchTasks(
  tasks: readonly ((nowMs: number) => number)[],
  { pauseMsMin = 2_000, totalBytes = 1e9 } = {},
) {
  const clock = manualClock()
  const idOf = (place: number): TaskId => asId(String(place).padStart(25, '0'))
  const reports: (ImageDownload | undefined)[] = []
  const watch = new DownloadWatch({
    clock,
    countOf: (id) => {
      const doneBytes = tasks[Number(id)]?.(clock.steadyMs()) ?? 0
      // The sender changes whenever data arrives, which must not interrupt the measurement.
      return { source: `n${doneBytes}`, sourceType: 'node', doneBytes, totalBytes }
    },
    pauseMsMin: () => pauseMsMin,
    onProgress: (_, download) => reports.push(download),
  })
  const { promise, resolve } = Promise.withResolvers<void>()
  const all = Promise.all(tasks.map((_, place) => watch.during(idOf(place), promise)))
  const finish = async (): Promise<void> => {
    resolve()
    await all
  }
  return { clock, reports, finish }
}

const steady = (nowMs: number): number => nowMs * 100

t.test('a short download is never reported', async (t) => {
  const { clock, reports, finish } = watchTasks([steady])
  clock.advance(1_900)
  await finish()
  clock.advance(60_000)
  t.strictSame(reports, [])
})

t.test('the reports of a ten-minute download are limited', async (t) => {
  const cases = [
    { name: 'one task', taskCount: 1, pauseMsMin: 2_000, reportsMax: 50 },
    { name: 'a metered link', taskCount: 1, pauseMsMin: 10_000, reportsMax: 35 },
    { name: '100 tasks', taskCount: 100, pauseMsMin: 2_000, reportsMax: 4 * 600 },
  ]
  for (const { name, taskCount, pauseMsMin, reportsMax } of cases) {
    const { clock, reports } = watchTasks(Array(taskCount).fill(steady), { pauseMsMin })
    clock.advance(600_000)
    t.ok(reports.length <= reportsMax, `${name}: ${reports.length} reports`)
    t.match(reports.at(-1), { bytesPerSecond: 100_000, isStalled: false })
    t.ok((reports.at(-1)?.doneBytes ?? 0) >= steady(570_000), 'the last report is recent')
  }
})

t.test('a stalled download is reported once, and again when it continues', async (t) => {
  const hourMs = 3_600_000
  const { clock, reports } = watchTasks([
    (nowMs) => steady(nowMs > hourMs ? nowMs : Math.min(nowMs, 5_000)),
  ])
  clock.advance(120_000)
  t.match(reports.at(-1), { bytesPerSecond: 0, isStalled: false })
  const count = reports.length
  clock.advance(hourMs - 120_000)
  t.match(reports.slice(count), { length: 1, 0: { isStalled: true } })
  clock.advance(1_000)
  t.match(reports.at(-1), { isStalled: false })
})

t.test('a download has not stalled while it is queued or being unpacked', async (t) => {
  for (const tasks of [[steady, () => 0], [() => 1e9]]) {
    const { clock, reports } = watchTasks(tasks)
    clock.advance(600_000)
    t.ok(reports.length > 0)
    t.notOk(reports.some((report) => report?.isStalled))
  }
})

t.test('a total that a manager would reject is omitted', async (t) => {
  const { clock, reports } = watchTasks([steady], { totalBytes: 2 ** 54 })
  clock.advance(2_000)
  t.strictSame(
    reports.map((report) => [report?.doneBytes, report?.totalBytes]),
    [[200_000, undefined]],
  )
})
