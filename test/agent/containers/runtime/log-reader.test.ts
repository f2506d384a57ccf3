// Tests reading log lines from records in the launcher's format.

import { execFileSync } from 'node:child_process'
import {
  appendFileSync,
  closeSync,
  constants,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import type { LogOptions } from '../../../../agent/containers/executor.ts'
import { readLog } from '../../../../agent/containers/runtime/log-reader.ts'
import { waitFor } from '../../../support/wait.ts'

function record(seconds: number, stream: 'out' | 'err', text: string | Buffer): Buffer {
  const bytes = Buffer.alloc(24 + Buffer.byteLength(text))
  bytes.writeBigInt64LE(BigInt(seconds), 0)
  bytes.writeBigInt64LE(5n, 8)
  bytes.writeUInt32LE(Buffer.byteLength(text), 16)
  bytes.writeUInt32LE(stream === 'out' ? 1 : 2, 20)
  Buffer.from(text).copy(bytes, 24)
  return bytes
}

function directoryWith(t: Test, files: Readonly<Record<string, readonly Buffer[]>>): string {
  const directory = mkdtempSync(join(tmpdir(), 'skep-log-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  for (const [name, records] of Object.entries(files)) {
    writeFileSync(join(directory, name), Buffer.concat(records))
  }
  return directory
}

const signal = AbortSignal.timeout(110_000)

async function linesOf(directory: string, options: Partial<LogOptions> = {}): Promise<string[]> {
  const lines: string[] = []
  const all = { stdout: true, stderr: true, follow: false, ...options }
  for await (const entry of readLog({ directory, isRunning: () => false }, all, signal)) {
    const text = Buffer.from(entry.data).toString().replace('\n', '$')
    lines.push(`${entry.time.slice(17, 19)} ${entry.stream.slice(3)} ${text}`)
  }
  return lines
}

t.test('lines are assembled from records and get the time of their first record', async (t) => {
  const directory = directoryWith(t, {
    'log.1': [record(1, 'out', 'one\ntwo\nhal')],
    log: [record(2, 'err', 'oops\n'), record(3, 'out', 'f\n\nrest')],
    'status.new': [],
  })
  t.same(await linesOf(directory), [
    '01 out one$',
    '01 out two$',
    '02 err oops$',
    '01 out half$',
    '03 out $',
    '03 out rest',
  ])
  t.same(await linesOf(directory, { tail: 2 }), ['03 out $', '03 out rest'])
  t.same(await linesOf(directory, { tail: 0 }), [])
  t.same(await linesOf(directory, { stdout: false }), ['02 err oops$'])
  t.same(await linesOf(directory, { sinceMs: 2_000, stderr: false }), ['03 out $', '03 out rest'])
  t.same(await linesOf(directory, { untilMs: 1_500 }), ['01 out one$', '01 out two$'])
})

t.test('a long line is split into pieces of 16 KiB', async (t) => {
  const directory = directoryWith(t, { log: [record(1, 'out', `${'x'.repeat(40_000)}\n`)] })
  t.same(
    (await linesOf(directory)).map((line) => line.length - '01 out '.length),
    [16_384, 16_384, 7_233],
  )
})

t.test('an incomplete record at the end is not returned', async (t) => {
  const directory = directoryWith(t, {
    log: [record(1, 'out', 'a\n'), record(2, 'out', 'b\n').subarray(0, 25)],
  })
  t.same(await linesOf(directory), ['01 out a$'])
})

t.test('a follower continues across a log rotation', async (t) => {
  const directory = directoryWith(t, { log: [record(1, 'out', 'a\n')] })
  let isRunning = true
  const seen: string[] = []
  const all = { stdout: true, stderr: true, follow: true }
  for await (const { data } of readLog({ directory, isRunning: () => isRunning }, all, signal)) {
    seen.push(Buffer.from(data).toString().trim())
    if (seen.length === 1) appendFileSync(join(directory, 'log'), record(2, 'out', 'b\n'))
    if (seen.length === 2) {
      renameSync(join(directory, 'log'), join(directory, 'log.1'))
      writeFileSync(join(directory, 'log'), record(3, 'out', 'c\n'))
    }
    if (seen.length === 3) isRunning = false
  }
  t.same(seen, ['a', 'b', 'c'])
})

t.test('a follower ends without an error when the container is removed', async (t) => {
  const directory = directoryWith(t, { log: [record(1, 'out', 'a\n')] })
  const seen: string[] = []
  const all = { stdout: true, stderr: true, follow: true }
  const isRunning = (): boolean => seen.length === 0
  for await (const { data } of readLog({ directory, isRunning }, all, signal)) {
    seen.push(Buffer.from(data).toString().trim())
    rmSync(directory, { recursive: true })
  }
  t.same(seen, ['a'])
})

t.test('data corrupted by a power failure is skipped', async (t) => {
  const minute = 1_699_999_980
  const before = record(minute + 1, 'out', 'a\n')
  const after = record(minute + 9, 'err', 'b\n')
  const noise = Buffer.from(Array.from({ length: 5_001 }, (_, at) => (at * at * 31) % 251))
  for (const [name, hole] of Object.entries({
    zeros: Buffer.alloc(4_097),
    noise,
    cut: record(minute + 2, 'out', 'lost words').subarray(0, 30),
    'a time that is none': Buffer.alloc(24, 0xff),
  })) {
    const directory = directoryWith(t, { log: [before, hole, after, after] })
    const lines = await linesOf(directory)
    t.equal(lines[0], '01 out a$', name)
    t.ok(lines.includes('09 err b$'), name)
  }
})

/** Returns lines on both streams at a hundred per second, each split into two records. */
function manyRecords(from: number, count: number): Buffer[] {
  return Array.from({ length: count }, (_, index) => {
    const [seconds, stream] = [
      from + Math.floor(index / 100),
      index % 7 === 0 ? 'err' : 'out',
    ] as const
    const begun = record(seconds, stream, `line ${from}.${index} `)
    return Buffer.concat([begun, record(seconds, stream, `${'x'.repeat(index % 90)}\n`)])
  })
}

t.test('tail and since return the same lines as a full read', async (t) => {
  const printed = Buffer.concat(manyRecords(9_000, 1_500))
  const printedRecords = Array.from({ length: Math.ceil(printed.length / 5_000) }, (_, at) =>
    record(1_030, 'out', printed.subarray(at * 5_000, (at + 1) * 5_000)),
  )
  const [early, late] = [manyRecords(1_000, 3_000), manyRecords(1_030, 500)]
  const logs = {
    'several files': { 'log.2': early, 'log.1': late, log: manyRecords(1_035, 3) },
    'an empty file': { 'log.1': early, log: [] },
    'half a record': { log: [...early, record(1_030, 'out', 'a\n').subarray(0, 25)] },
    'a hole': { log: [...early, Buffer.alloc(70_000), ...late] },
    'a clock that was not set': { log: [...early, ...manyRecords(1, 1_500), ...late] },
    'a program that prints records': { log: [...early, ...printedRecords] },
  }
  for (const [name, files] of Object.entries(logs)) {
    const directory = directoryWith(t, files)
    const all = await linesOf(directory)
    const errors = all.filter((line) => line.startsWith('err', 3))
    for (const tail of [1, 10, 700, 1_400]) {
      t.equal(
        (await linesOf(directory, { tail })).join(),
        all.slice(-tail).join(),
        `${name}: ${tail}`,
      )
    }
    t.same(await linesOf(directory, { tail: 200, stdout: false }), errors.slice(-200), name)
    const since = all.slice(2_500).filter((line) => !line.includes(' line 1.'))
    t.equal(
      (await linesOf(directory, { sinceMs: 1_025_000 })).join(),
      since.join(),
      `${name}: since`,
    )
  }
  t.match(await linesOf(directoryWith(t, { log: early }), { untilMs: 1_009_500, tail: 2 }), [
    'line 1000.998',
    'line 1000.999',
  ])
})

t.test('only the end of a long log is read for its last lines', async (t) => {
  const directory = directoryWith(t, {
    'log.1': manyRecords(1_000, 20_000),
    log: manyRecords(1_200, 20_000),
  })
  const readBytes = (): number =>
    Number(/^rchar: (\d+)/.exec(readFileSync('/proc/self/io', 'utf8'))?.[1])
  for (const options of [{ tail: 100 }, { sinceMs: 1_399_000 }]) {
    const before = readBytes()
    t.equal((await linesOf(directory, options)).length, 100)
    t.ok(readBytes() - before < 400_000, 'of 4 MB')
  }
})

t.test(
  'no file stays open if the directory is removed while the log is being opened',
  async (t) => {
    const directory = directoryWith(t, {})
    const path = join(directory, 'log')
    // Opening a FIFO blocks until its other end is opened.
    execFileSync('mkfifo', [path])
    const lines = linesOf(directory)
    await waitFor({ what: 'reader of the log', timeoutMs: 10_000, everyMs: 5 }, () => {
      // This throws until the reader is waiting. The reader continues only after this callback
      // returns.
      closeSync(openSync(path, constants.O_WRONLY | constants.O_NONBLOCK))
      rmSync(directory, { recursive: true })
      return true
    })
    t.same(await lines, [])
    const open = readdirSync('/proc/self/fd').flatMap((fd) => {
      const target = linkOf(`/proc/self/fd/${fd}`)
      return target.startsWith(directory) ? [target] : []
    })
    t.same(open, [])
  },
)

function linkOf(path: string): string {
  try {
    return readlinkSync(path)
  } catch {
    return ''
  }
}
