// Tests the task events that a small cluster produces.

import t from 'tap'
import { describeTaskEvent, TaskHistory } from '../../../core/status/task-event.ts'
import { Store } from '../../../core/store/store.ts'
import { create, open, running, spec } from '../machine/support/one-service.ts'
import type { SmallCluster } from '../machine/support/small-cluster.ts'
import { objectsOf } from './small-store.ts'

function record(small: SmallCluster, countMax = 256) {
  const [store, history] = [new Store(), new TaskHistory(countMax)]
  const series = new Set<string>()
  const describe = (each: Parameters<typeof describeTaskEvent>[1]) =>
    describeTaskEvent(small.view, each, small)
  return {
    series,
    pass: (ms: number): void => {
      for (let passed = 0; passed < ms; passed += 100) {
        for (const applied of store.restore(small.entryCount, objectsOf(small))) {
          const happening = history.take(applied)
          if (happening !== undefined) series.add(describe(happening).attributes.series)
        }
        small.advance(100)
      }
    },
    lines: () =>
      history
        .recent()
        .map(describe)
        .map(({ action, attributes }) => `${action}: ${attributes.message}`),
  }
}

t.test('a task starts, is lost with its node, and moves', async (t) => {
  const small = open('n2', 'n3')
  const { pass, lines } = record(small)
  const id = create(small, spec('shop:2.4', { placement: { constraints: ['node.hostname!=n1'] } }))
  pass(5_000)
  t.same(lines(), ['start: web.1 started on n2 (image shop:2.4)'])
  small.cut(running(small, id)[0]?.nodeId ?? '')
  pass(20_000)
  t.same(lines(), [
    'start: web.1 started on n2 (image shop:2.4)',
    'lose: web.1 was lost because n2 is down',
    'move: web.1 started on n3 (image shop:2.4), moved from n2',
  ])
})

t.test('a crash loop produces only two events, however long it lasts', async (t) => {
  const small = open()
  const { pass, lines, series } = record(small)
  create(small, spec('crash:1500'))
  pass(200_000)
  t.match(lines().toSorted(), [
    /^fail: web\.1 failed on n1, \d times since 00:16: non-zero exit \(1\)$/,
    /^start: web\.1 started on n1 \(image crash:1500\), \d times since 00:16$/,
  ])
  t.same([lines().length, series.size], [2, 2])
})

t.test('a pending task produces one event, and the number of kept events is limited', async (t) => {
  const small = open()
  const { pass, lines } = record(small, 2)
  const mode = { type: 'replicated', replicas: 3 } as const
  create(small, spec('good', { placement: { constraints: ['node.labels.a==b'] } }, { mode }))
  pass(2_000)
  small.startWorker('n2')
  pass(2_000)
  t.equal(lines().length, 2)
  for (const line of lines())
    t.match(line, /^wait: web\.\d is pending: no node satisfies node\.labels\.a==b$/)
})

t.test('an event names the cause of a wait, but no command that loses data', async (t) => {
  const small = open('n2')
  const { pass, lines } = record(small)
  const container = { image: 'good', mounts: [{ type: 'volume', source: 'data', target: '/d' }] }
  const placement = { constraints: ['node.hostname!=n1'] }
  const id = create(small, spec('good', { container, placement }))
  pass(5_000)
  small.cut(running(small, id)[0]?.nodeId ?? '')
  pass(30_000)
  t.match(lines().at(-1), /^wait: web.1 is waiting for n2 \(down\), which stores its volume data$/)
})
