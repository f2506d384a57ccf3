// Tests the periodic work of the data keeper: it notices lost data, and ages data by running time.

import t from 'tap'
import { DataKeeper } from '../../../agent/containers/data-keeper.ts'
import { hourMs } from '../../../core/base/time.ts'

t.test('an idle node notices a loss, and ages what it has set aside', async (t) => {
  const mark = { directoryId: '5-1', fileSystem: 'ext4', mountPoint: '/' }
  const present = new Set(['db', 'kept', 'checkout'])
  const time = { steadyMs: 0, waitMs: 0, due: async (): Promise<void> => {} }
  const keeper = new DataKeeper({
    records: Object.entries({
      db: { mark, hadFiles: true, protection: 'copies' },
      kept: {
        mark,
        hadFiles: true,
        ageMs: 0,
        setAside: { from: 'db', cause: 'shrunk', weightBytes: 1 },
      },
      checkout: { mark, hadFiles: true, ageMs: 0, wasReplaced: true },
    }),
    observe: async (path) =>
      present.has(path) ? { type: 'seen', path, mark, hasFiles: true } : { type: 'absent' },
    save: async () => {},
    clock: {
      steadyMs: () => time.steadyMs,
      after: (ms, run) => {
        time.waitMs = ms
        time.due = run
        return () => {}
      },
    },
  })
  const reported = (): readonly string[] => keeper.reports().map(({ name, loss }) => loss ?? name)
  keeper.setWatching(true)
  t.strictSame(reported(), ['kept', 'checkout'])
  for (; time.steadyMs <= 30 * hourMs; time.steadyMs += hourMs / 2) await time.due()
  t.equal(keeper.records.get('kept')?.ageMs, 30 * hourMs)
  t.strictSame(reported(), ['kept'])
  t.equal(time.waitMs, 60_000)
  present.clear()
  keeper.reviewSoon()
  t.equal(time.waitMs, 2_000)
  await time.due()
  t.strictSame(reported(), ['missing'])
})
