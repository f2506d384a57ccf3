// Tests which memory is released and when, and that the process keeps working afterwards.

import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'
import { cleanMappings, idleCheckMs, startTrimming } from '../../../agent/base/memory.ts'
import { manualClock } from '../../support/memory-net.ts'

const root = join(import.meta.dirname, '../../..')

function mapping(head: string, anonymousKb: number): string {
  return `${head}\nSize:  8 kB\nRss:   8 kB\nAnonymous:   ${anonymousKb} kB\nVmFlags: rd mr\n`
}

t.test('only clean, read-only, private mappings of the executable are dropped', async (t) => {
  const smaps = [
    mapping('00400000-00402000 r--p 00000000 08:01 17    /opt/agent', 0),
    mapping('00402000-00406000 r-xp 00002000 08:01 17    /opt/agent', 0),
    mapping('00406000-00407000 r--p 00006000 08:01 17    /opt/agent', 4),
    mapping('00407000-00408000 rw-p 00007000 08:01 17    /opt/agent', 4),
    mapping('00408000-00409000 r--s 00008000 08:01 17    /opt/agent', 0),
    mapping('00500000-00501000 r--p 00000000 00:00 0 ', 0),
    mapping('00600000-00601000 r-xp 00000000 08:01 18    /lib/libc.so.6', 0),
    mapping('7ffe0000-7ffe1000 r-xp 00000000 00:00 0     [vdso]', 0),
  ].join('')
  t.same(cleanMappings(smaps, '/opt/agent'), [
    { address: 0x400000n, sizeBytes: 0x2000n },
    { address: 0x402000n, sizeBytes: 0x4000n },
  ])
})

t.test('a mapping without an Anonymous line is an error', async (t) => {
  const head = '00400000-00402000 r-xp 00000000 08:01 17    /opt/agent\nSize: 8 kB\n'
  t.throws(() => cleanMappings(head, '/opt/agent'), { code: 'damaged-data' })
  const next = mapping('00500000-00501000 r--p 00000000 00:00 0 ', 0)
  t.throws(() => cleanMappings(head + next, '/opt/agent'), { code: 'damaged-data' })
})

/**
 * Simulates intervals with the given CPU usage, and returns the indexes of the intervals in which
 * the given kind of collection ran. The heap grows in proportion to the CPU time, and the first
 * `slowCount` releases are slow.
 */
function intervalsTrimmed(
  cpuMsOfIntervals: readonly number[],
  {
    collection = 'shrinking',
    slowCount = 0,
    heapBytesPerMs = 10_000,
    isLeader = true,
    availableBytes = 1e9,
    saturatedCount = 0,
  } = {},
): number[] {
  const trimmed: number[] = []
  const clock = manualClock()
  let [cpuMs, pausedMs, heapBytes, interval, count] = [300, 0, 20e6, 0, 0]
  let idleMs = 0
  startTrimming({
    clock: { after: clock.after, steadyMs: () => pausedMs },
    quorumRole: () => (isLeader ? 'leader' : 'none'),
    cpuUsedMs: () => cpuMs,
    machineIdleMs: () => idleMs,
    heapBytes: () => heapBytes,
    readMemory: () => ({ availableBytes, ownBytes: heapBytes }),
    giveBack: (type) => {
      if (type === collection) trimmed.push(interval)
      if (type === 'shrinking') heapBytes = 20e6
      cpuMs += 30
      pausedMs += count++ < slowCount ? 300 : 30
    },
  })
  for (const used of cpuMsOfIntervals) {
    cpuMs += used
    if (interval >= saturatedCount) idleMs += idleCheckMs
    heapBytes += used * heapBytesPerMs
    const before = pausedMs
    clock.advance(idleCheckMs)
    if (pausedMs > before) clock.advance(500)
    interval += 1
  }
  return trimmed
}

t.test('memory is released once after startup and once after each burst', async (t) => {
  t.same(intervalsTrimmed([10, 10, 10, 10]), [0], 'a quiet start')
  t.same(intervalsTrimmed([500, 10, 10]), [1], 'a busy start')
  t.same(intervalsTrimmed([10, 3_000, 3_000, 10, 10]), [0, 3], 'a burst later')
  t.same(
    intervalsTrimmed([10, 390, 10, 10]),
    [0],
    'a small amount of work does not trigger a release',
  )
  t.same(
    intervalsTrimmed([10, ...Array(25).fill(300)], { heapBytesPerMs: 0 }),
    [0, 10, 20],
    'accumulated work triggers a release',
  )
})

t.test('an idle agent releases its growth, at most once a minute', async (t) => {
  t.same(intervalsTrimmed([10, 390, ...Array(14).fill(10)]), [0, 6], 'a short burst')
  t.same(intervalsTrimmed(Array(14).fill(150)), [0, 6, 12], 'light traffic')
  t.same(intervalsTrimmed(Array(14).fill(150), { heapBytesPerMs: 500 }), [0], 'little growth')
  t.same(intervalsTrimmed(Array(14).fill(3_000)), [], 'a steady load')
})

t.test('an agent that is never idle releases memory when its load has fallen', async (t) => {
  t.same(intervalsTrimmed([900, 5_000, 5_000, 900, 900, 900, 900]), [3], 'a burst')
  t.same(intervalsTrimmed([3_000, 4_000, 2_500, 3_000]), [], 'a steady load')
  t.same(intervalsTrimmed([900, 5_000, 900], { heapBytesPerMs: 0 }), [], 'a heap that did not grow')
})

t.test('a busy agent releases its growth if the machine is short of memory', async (t) => {
  const steady = Array(6).fill(3_000)
  t.same(intervalsTrimmed(steady, { heapBytesPerMs: 2_000 }), [], 'enough memory')
  const availableBytes = 40e6
  t.same(intervalsTrimmed(steady, { heapBytesPerMs: 2_000, availableBytes }), [2, 4])
  t.same(intervalsTrimmed(steady, { heapBytesPerMs: 0, availableBytes }), [], 'no growth')
})

t.test('the heap is not shrunk if an ordinary collection is already slow', async (t) => {
  const idle = [10, 10, 10, 10]
  t.same(intervalsTrimmed(idle, { slowCount: 1 }), [1], 'one slow release is repeated')
  t.same(intervalsTrimmed(idle, { slowCount: 9 }), [])
  t.same(intervalsTrimmed(idle, { slowCount: 9, collection: 'major' }), [0, 1], 'only once')
  t.same(intervalsTrimmed(idle, { slowCount: 9, isLeader: false }), [0], 'a worker may pause')
})

t.test('a release waits for a saturated machine, but not for ever or in a shortage', async (t) => {
  const idle = Array(30).fill(1)
  t.same(intervalsTrimmed(idle, { saturatedCount: 5 }), [5])
  t.same(intervalsTrimmed(idle, { saturatedCount: 30 }), [18])
  t.same(intervalsTrimmed([1, 2_000], { saturatedCount: 30, availableBytes: 30e6 }), [1])
})

t.test('a release that fails for lack of descriptors is retried', async (t) => {
  const clock = manualClock()
  let tries = 0
  const stop = startTrimming({
    clock,
    quorumRole: () => 'none',
    cpuUsedMs: () => 0,
    machineIdleMs: clock.steadyMs,
    giveBack: () => {
      if (++tries === 1) throw Object.assign(new Error('too many open files'), { code: 'EMFILE' })
    },
  })
  t.teardown(stop)
  clock.advance(10 * idleCheckMs)
  t.equal(tries, 3, 'the failure is followed by both collections')
})

t.test('resident memory shrinks, and the process keeps working', async (t) => {
  const script = `
    import { createHash } from 'node:crypto'
    import { createServer, get } from 'node:http'
    import { releaseMemory } from './agent/base/memory.ts'
    const work = () => new Promise((resolve) => {
      const server = createServer((_, answer) => answer.end(createHash('sha256').digest('hex')))
      server.listen(0, '127.0.0.1', () => get({ host: '127.0.0.1', port: server.address().port, agent: false }, (got) => {
        got.resume().on('end', () => server.close(resolve))
      }))
    })
    await work()
    let garbage = Array.from({ length: 2e5 }, (_, index) => ({ index }))
    garbage = undefined
    const first = releaseMemory('shrinking')
    await work()
    const second = releaseMemory('major')
    await work()
    console.log(JSON.stringify([first, second]))`
  const flags = ['--disable-warning=ExperimentalWarning', '--input-type=module']
  const ended = spawnSync(process.execPath, [...flags, '-e', script], { cwd: root })
  t.equal(ended.signal, null, 'no crash')
  t.equal(ended.stderr.toString(), '')
  const [first, second] = JSON.parse(ended.stdout.toString())
  const megabytes = (first.rssBytesBefore - first.rssBytesAfter) / 1e6
  t.ok(megabytes > 10, `${megabytes} MB given back`)
  t.ok(second.rssBytesAfter < first.rssBytesBefore, 'the second release works too')
})
