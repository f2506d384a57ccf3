// Tests that the fragments of long log lines are joined, within limits and without loss.

import t from 'tap'
import type { TaskLogEntry } from '../../../agent/api/backend.ts'
import { heldBytesMax, joinedBytesMax, joinFragments } from '../../../agent/api/log-fragments.ts'
import { asId } from '../../../core/base/id.ts'

const full = (letter: string): string => letter.repeat(16_384)

function entry(task: string, text: string, stream: 'stdout' | 'stderr' = 'stdout'): TaskLogEntry {
  return { taskId: asId(task), nodeId: asId('n1'), stream, time: '', data: Buffer.from(text) }
}

/** Returns the lines that were yielded for each entry, followed by those yielded at the end. */
async function join(entries: readonly TaskLogEntry[]): Promise<string[][]> {
  const log = (async function* () {
    for (const each of entries) yield [each]
  })()
  const batches = await Array.fromAsync(joinFragments(log))
  return batches.map((lines) => lines.map(({ data }) => Buffer.from(data).toString()))
}

t.test('interleaved fragments are joined for each task and stream', async (t) => {
  const batches = await join([
    entry('a', full('a')),
    entry('b', full('b')),
    entry('a', 'error\n', 'stderr'),
    entry('a', '\n'),
    entry('c', 'last words'),
  ])
  t.strictSame(batches, [[], [], ['error\n'], [`${full('a')}\n`], ['last words'], [full('b')]])
})

t.test('an endless line is passed on in parts', async (t) => {
  const batches = await join(Array.from({ length: 130 }, () => entry('a', full('a'))))
  const lengths = batches.flat().map(({ length }) => length)
  t.strictSame(lengths, [joinedBytesMax, joinedBytesMax, 2 * 16_384])
})

t.test('the unfinished lines of many tasks share one limit', async (t) => {
  const batches = await join(Array.from({ length: 600 }, (_, at) => entry(`t${at}`, full('a'))))
  t.ok((batches.at(-1)?.join('').length ?? Infinity) < heldBytesMax)
  t.equal(batches.flat().length, 600)
})
