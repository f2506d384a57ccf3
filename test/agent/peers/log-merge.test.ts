// Tests log merging: existing lines are sorted by time, and followed lines are passed on as they
// arrive.

import t from 'tap'
import type { Executor, LogEntry, LogOptions } from '../../../agent/containers/executor.ts'
import { mergeEntries, mergeLogs, newestOf, type TaskLog } from '../../../agent/peers/log-merge.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'

const nodeId = asId<NodeId>('n')
const all: LogOptions = { stdout: true, stderr: true, follow: false }

function executor(logs: Readonly<Record<string, readonly string[]>>): Pick<Executor, 'logs'> {
  return {
    // Yield two lines at a time, so that the merge also takes lines from the middle of a batch.
    logs: async function* (id: TaskId): AsyncIterable<readonly LogEntry[]> {
      const entries = (logs[id] ?? []).map((time) => ({
        stream: 'stdout' as const,
        time,
        data: new Uint8Array(0),
      }))
      for (let at = 0; at < entries.length; at += 2) yield entries.slice(at, at + 2)
    },
  }
}

async function times(
  logs: Readonly<Record<string, readonly string[]>>,
  log = all,
): Promise<string[]> {
  const tasks = Object.keys(logs).map((id) => asId<TaskId>(id))
  const { signal } = new AbortController()
  const seen: string[] = []
  for await (const entries of mergeLogs(executor(logs), { tasks, nodeId, log, signal })) {
    seen.push(...entries.map(({ taskId, time }) => `${taskId}@${time}`))
  }
  return seen
}

t.test('the lines of several tasks come in order of time', async (t) => {
  const seen = await times({
    a: ['2026-01-01T00:00:01Z', '2026-01-01T00:00:03.5Z'],
    b: ['2026-01-01T00:00:02.000000001Z', '2026-01-01T00:00:03.45Z'],
    c: [],
  })
  t.same(seen, [
    'a@2026-01-01T00:00:01Z',
    'b@2026-01-01T00:00:02.000000001Z',
    'b@2026-01-01T00:00:03.45Z',
    'a@2026-01-01T00:00:03.5Z',
  ])
})

t.test('many logs of different lengths are merged in order', async (t) => {
  const logs = Object.fromEntries(
    Array.from({ length: 40 }, (_, log) => [
      `log${log}`,
      Array.from({ length: log % 7 }, (_, line) => `${1000 + ((log * 13) % 17) + line * 19}`),
    ]),
  )
  const seen = (await times(logs)).map((line) => line.split('@')[1])
  t.equal(seen.length, Object.values(logs).flat().length)
  t.same(seen, seen.toSorted())
})

t.test('a task whose timestamps go backwards does not hold up the others', async (t) => {
  const seen = await times({
    a: ['2026-01-01T00:00:05Z', '2026-01-01T00:00:01Z'],
    b: ['2026-01-01T00:00:06Z'],
  })
  t.equal(seen.length, 3)
  t.equal(seen.at(-1), 'b@2026-01-01T00:00:06Z')
})

t.test('a quiet log is read only once, however many lines the others produce', async (t) => {
  let asked = 0
  const silent = Promise.withResolvers<IteratorResult<readonly TaskLog[]>>()
  const iterator = {
    next: () => {
      asked++
      return silent.promise
    },
  }
  const talking = mergeLogs(executor({ a: Array.from({ length: 100 }, (_, at) => `${at}`) }), {
    tasks: [asId<TaskId>('a')],
    nodeId,
    log: { ...all, follow: true },
    signal: new AbortController().signal,
  })
  const logs = [{ [Symbol.asyncIterator]: () => iterator }, talking]
  let lines = 0
  for await (const entries of mergeEntries(logs, { follow: true })) {
    lines += entries.length
    if (lines === 100) silent.resolve({ done: true, value: undefined })
  }
  t.same([asked, lines], [1, 100])
})

t.test('following passes on all lines and finishes when all logs have finished', async (t) => {
  const seen = await times({ a: ['1', '2'], b: ['3'] }, { ...all, follow: true })
  t.same(seen.sort(), ['a@1', 'a@2', 'b@3'])
})

t.test('only the newest lines are returned, unless they exceed the memory limit', async (t) => {
  const linesOf = async (lengths: readonly number[], count: number): Promise<number[]> => {
    const lines = lengths.map((length, at): readonly TaskLog[] => [
      {
        taskId: asId<TaskId>('a'),
        nodeId,
        stream: 'stdout',
        time: `${at}`,
        data: new Uint8Array(length),
      },
    ])
    const found: number[] = []
    const source = (async function* () {
      yield* lines
    })()
    for await (const entries of newestOf(source, count)) {
      found.push(...entries.map(({ time }) => Number(time)))
    }
    return found
  }
  const short = Array.from({ length: 10 }, () => 5)
  t.same(await linesOf(short, 3), [7, 8, 9])
  t.same(await linesOf(short, 6), [4, 5, 6, 7, 8, 9])
  t.equal((await linesOf(short, 99)).length, 10)
  t.same(await linesOf([], 3), [])
  const long = Array.from({ length: 10 }, () => 6 * 2 ** 20)
  t.same(await linesOf(long, 2), [8, 9])
  t.same(
    await linesOf(long, 5),
    [0, 1, 2, 3, 4, 5, 6, 7, 8, 9],
    'more lines than requested are returned',
  )
})
