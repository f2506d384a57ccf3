// Tests that garbage can be collected in a process without --expose-gc, and that V8's code caches
// stay valid.

import { spawnSync } from 'node:child_process'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { cachedDataVersionTag, getHeapStatistics } from 'node:v8'
import t from 'tap'
import { collectGarbage } from '../../../net/native/garbage.ts'
import { nodeFlags } from '../../../scripts/build/node-binary.ts'

t.test('an unreferenced object is collected, and the V8 flags are restored', async (t) => {
  const tag = cachedDataVersionTag()
  const held = new WeakRef({})
  await nextTurn()
  collectGarbage()
  t.equal(held.deref(), undefined)
  t.equal(cachedDataVersionTag(), tag)
})

t.test('a shrinking collection returns the space that a burst of allocations needed', async (t) => {
  collectGarbage('shrinking')
  const heapBytes = (): number => getHeapStatistics().total_physical_size
  const before = heapBytes()
  const recent: object[] = []
  for (let index = 0; index < 2e6; index++) recent[index % 2e5] = { index }
  recent.length = 0
  t.ok(heapBytes() > before + 20e6, 'the heap has grown')
  collectGarbage('shrinking')
  t.ok(heapBytes() < before + 3e6, `${heapBytes()} bytes, and ${before} bytes before`)
})

t.test("V8 accepts Node's built-in code caches under the executable's flags", async (t) => {
  const tagUnder = (flags: readonly string[]): string =>
    spawnSync(process.execPath, [...flags, '-p', 'v8.cachedDataVersionTag()']).stdout.toString()
  t.equal(tagUnder(nodeFlags), tagUnder([]))
  t.not(tagUnder(['--expose-gc']), tagUnder([]), '--expose-gc would invalidate the caches')
})
