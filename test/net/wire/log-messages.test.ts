// Tests that log lines of any length survive encoding and decoding.

import t from 'tap'
import { asId, type TaskId } from '../../../core/base/id.ts'
import { decodeLogLines, encodeLogLines, type LogLine } from '../../../net/wire/log-messages.ts'

const taskId = asId<TaskId>('a'.repeat(25))
const line = (data: string, more: Partial<LogLine> = {}): LogLine => ({
  taskId,
  stream: 'stdout',
  time: '2026-01-01T00:00:00.000000001Z',
  data: Buffer.from(data),
  ...more,
})

const textOf = (data: Uint8Array): string => Buffer.from(data).toString()

async function carried(lines: readonly LogLine[]): Promise<readonly LogLine[]> {
  const bytes = encodeLogLines(lines)
  async function* pieces(): AsyncIterable<Uint8Array> {
    for (let at = 0; at < bytes.length; at += 10_000) yield bytes.subarray(at, at + 10_000)
  }
  return linesOf(pieces())
}

async function linesOf(stream: AsyncIterable<Uint8Array>): Promise<readonly LogLine[]> {
  const lines: LogLine[] = []
  for await (const each of decodeLogLines(stream)) lines.push(...each)
  return lines
}

t.test('log lines round-trip', async (t) => {
  const lines = [
    line('one\n'),
    line('', { stream: 'stderr' }),
    line('three\n', { details: { colour: 'red' } }),
    ...Array.from({ length: 300 }, (_, at) => line(`${at}\n`)),
  ]
  const seen = await carried(lines)
  t.same(
    seen.map(({ data, ...rest }) => ({ ...rest, data: textOf(data) })),
    lines.map(({ data, ...rest }) => ({ ...rest, data: textOf(data) })),
  )
})

t.test('a line that is larger than a frame is split without losing data', async (t) => {
  const text = 'honey'.repeat(200_000)
  const seen = await carried([line('before\n'), line(text), line('after\n')])
  t.ok(seen.length > 3)
  t.ok(seen.map(({ data }) => textOf(data)).join('') === `before\n${text}after\n`)
})

t.test('a malformed log entry is rejected', async (t) => {
  const bytes = encodeLogLines([line('x')])
  bytes[bytes.length - 1] = 0xc1
  async function* broken(): AsyncIterable<Uint8Array> {
    yield bytes
  }
  await t.rejects(linesOf(broken()), { code: /bad-request|damaged-data/ })
})
