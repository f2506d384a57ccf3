// Tests when a shortage of processes or CPU time becomes a finding, and which container it names. The
// real kernel is used in test/machines/reserve.test.ts.

import t from 'tap'
import {
  shortageCheckMs,
  watchShortages,
} from '../../../../agent/containers/runtime/shortage-watch.ts'
import { trackErrors } from '../../../../agent/doctor/logged-errors.ts'

function open() {
  const idle = { cpuNs: 0, processes: 1, processesMax: 750, refusedForks: 0, memoryBytes: 4e5 }
  const uses = { web: { ...idle }, hog: { ...idle } }
  const useOf = (id: string) => (id === 'web' ? uses.web : uses.hog)
  const machine = { nowMs: 0, waitedMs: 0, check: (): void => undefined }
  const clock = {
    steadyMs: () => machine.nowMs,
    after: (_: number, check: () => void) => {
      machine.check = check
      return () => undefined
    },
  }
  const errors = trackErrors(() => undefined, clock)
  const { describeLargest } = watchShortages({
    containers: {
      list: () =>
        Object.keys(uses).map((id) => ({ config: { id, name: id }, state: { status: 'running' } })),
    },
    cgroups: {
      reserve: () => ({
        memory: undefined,
        processes: { limit: 1_000, used: uses.web.processes + uses.hog.processes },
      }),
      usage: (id) => ({ ...useOf(id), memoryBytesMax: 0, cacheBytes: 0 }),
      refusedForks: (id) => useOf(id).refusedForks,
    },
    clock,
    log: errors.log,
    waitedMs: () => machine.waitedMs,
    cpuCount: 1,
  })
  /** Lets one interval pass, of which the agent waits and the containers run for the given parts. */
  const reasonsAfter = ({ waiting = 0, web = 0, hog = 0 } = {}): string[] => {
    machine.nowMs += shortageCheckMs
    machine.waitedMs += waiting * shortageCheckMs
    uses.web.cpuNs += web * shortageCheckMs * 1e6
    uses.hog.cpuNs += hog * shortageCheckMs * 1e6
    machine.check()
    return errors.findings().map(({ text }) => text.replace(/.*: /, ''))
  }
  return { ...uses, reasonsAfter, describeLargest }
}

t.test('a container is reported while it stays at a limit that has refused a fork', async (t) => {
  const { web, hog, reasonsAfter } = open()
  const full = ['container hog has reached its limit of 750']
  hog.processes = 750
  t.same(reasonsAfter(), [], 'using the whole limit is not a problem')
  hog.refusedForks = 1
  t.same(reasonsAfter(), full)
  hog.processes = 650
  t.same(reasonsAfter(), full)
  hog.processes = 10
  Object.assign(web, { processes: 9, processesMax: 10, refusedForks: 1 })
  t.same(reasonsAfter(), ['container web has reached its limit of 10'])
  web.processes = 2
  t.same(reasonsAfter(), [])
})

t.test('at the shared limit, the largest container is named and not the victim', async (t) => {
  const { web, hog, reasonsAfter } = open()
  Object.assign(web, { processes: 300, refusedForks: 5 })
  hog.processes = 700
  t.same(reasonsAfter(), ['container hog uses the most (700)'])
})

t.test('CPU time is reported only while containers starve the agent', async (t) => {
  const { reasonsAfter } = open()
  const twice = (parts: Parameters<typeof reasonsAfter>[0]): string[][] => [
    reasonsAfter(parts),
    reasonsAfter(parts),
  ]
  const starved = ['container hog uses the most (60%)']
  t.same(twice({ waiting: 0.9, hog: 0.1 }), [[], []], 'another program is the cause')
  t.same(twice({ waiting: 0.2, hog: 0.9 }), [[], []], 'the agent has enough')
  t.same(twice({ waiting: 0.9, web: 0.3, hog: 0.6 }), [[], starved])
  t.same(reasonsAfter({ waiting: 0.3, web: 0.5, hog: 0.4 }), starved, 'the report is stable')
  t.same(reasonsAfter({ waiting: 0.1, hog: 0.9 }), [])
})

t.test('a tiny container is not blamed for a shortage of memory', async (t) => {
  const { hog, describeLargest } = open()
  t.equal(describeLargest('memory'), undefined)
  hog.memoryBytes = 30e6
  t.equal(describeLargest('memory'), 'container hog uses the most (30 MB)')
})
