// Tests what a round sends, how it resumes and repairs a copy, and how it handles invalid records.

import { randomBytes } from 'node:crypto'
import fs from 'node:fs'
import { zstdCompressSync } from 'node:zlib'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import type { Job } from '../../../../agent/volume/job-thread.ts'
import { Copy } from '../../../../agent/volume/sync/copy.ts'
import { Differences } from '../../../../agent/volume/sync/differences.ts'
import { receive } from '../../../../agent/volume/sync/receiver.ts'
import {
  compressRecords,
  encodeRecord,
  type RoundRecord,
} from '../../../../agent/volume/sync/records.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { connect, finish, jobOf, makePair, type Pair, runRound } from './pair.ts'
import { describeTrees } from './trees.ts'

const block = 16_384
const fileBytes = 4_000_000

const late: Job['paused'] = async (work) => {
  await work()
  throw new CodedError('timeout', 'the pause ended')
}

/** Makes files count as settled, although they have just been written. */
function trustStamps(t: Test): void {
  t.capture(systemClock, 'nowMs', () => Date.now() + 60_000)
}

function withFile(t: Test): Pair {
  const pair = makePair(scratchDirectory(t))
  fs.writeFileSync(`${pair.from}/file`, randomBytes(fileBytes))
  return pair
}

function overwrite(path: string, offset: number, bytes: Uint8Array = randomBytes(8)): void {
  const fd = fs.openSync(path, 'r+')
  fs.writeSync(fd, bytes, 0, bytes.length, offset)
  fs.closeSync(fd)
}

/** Runs a round, and checks that it sends about `sizeBytes` and makes the copy exact. */
async function checkRound(t: Test, pair: Pair, sizeBytes: number): Promise<void> {
  const { sentBytes } = await runRound(pair)
  t.ok(sentBytes >= sizeBytes && sentBytes < sizeBytes + 2_000, `${sentBytes} bytes were sent`)
  t.same(describeTrees(pair.copy.directories), describeTrees(pair.primary.directories))
  t.equal(await finish(pair.copy), 'complete')
}

t.test('an added volume is filled in place, while the complete one stays unchanged', async (t) => {
  const single = withFile(t)
  await runRound(single)
  const before = describeTrees([single.to])
  fs.rmSync(single.copy.stateDirectory, { recursive: true })
  const pair = makePair(`${single.from}/../..`, 2)
  overwrite(`${pair.from}/file`, 0)
  fs.writeFileSync(`${pair.primary.directories[1]}/file`, randomBytes(fileBytes))
  await t.rejects(runRound(pair, { unfilled: [1], limitBytes: 0.9 * fileBytes }))
  t.same(describeTrees([single.to]), before)
  const { sentBytes } = await runRound(pair, { unfilled: [1] })
  t.ok(sentBytes < fileBytes / 2, `the round resumed, and sent ${sentBytes} bytes`)
  t.same(describeTrees(pair.copy.directories), describeTrees(pair.primary.directories))
  t.equal(await finish(pair.copy), 'complete')
})

t.test('a round sends only the changed blocks, and the tags file stays small', async (t) => {
  const pair = withFile(t)
  await runRound(pair)
  for (let round = 0; round < 5; round++) {
    overwrite(`${pair.from}/file`, (round + 1) * block - 4)
    await checkRound(t, pair, 2 * block)
  }
  t.ok(fs.statSync(`${pair.primary.stateDirectory}/tags`).size < fileBytes / 400)
})

t.test('a round without changes pauses nothing and writes nothing', async (t) => {
  trustStamps(t)
  const pair = withFile(t)
  await runRound(pair)
  const states = [pair.primary.stateDirectory, pair.copy.stateDirectory]
  const before = describeTrees(states)
  t.match(await runRound(pair, { paused: late }), { isComplete: true, sentBytes: 0 })
  t.same(describeTrees(states), before)
})

t.test('holes are not sent and take no space, and blocks of zeros become holes', async (t) => {
  const pair = withFile(t)
  overwrite(`${pair.from}/file`, 2 ** 33)
  t.ok((await runRound(pair)).sentBytes < fileBytes + 2 * block)
  overwrite(`${pair.from}/file`, 0, Buffer.alloc(fileBytes))
  t.ok((await runRound(pair)).sentBytes < 2_000)
  const { size, blocks } = fs.statSync(`${pair.to}/file`)
  t.equal(size, 2 ** 33 + 8)
  t.ok(blocks * 512 <= 4 * block, `${blocks} sectors are allocated`)
})

t.test('an interrupted first copy resumes without sending its data again', async (t) => {
  const pair = withFile(t)
  const readBytes = 32 * block
  await t.rejects(runRound(pair, { limitBytes: 5.5 * readBytes }), { code: 'unavailable' })
  t.equal(await finish(pair.copy), 'incomplete')
  await checkRound(t, pair, fileBytes - 5 * readBytes)
})

t.test('a first copy keeps its data, but is incomplete, without a successful pause', async (t) => {
  const pair = withFile(t)
  t.match(await runRound(pair, { paused: late, isPrecopy: true }), { isComplete: false })
  t.equal(await finish(pair.copy), 'incomplete')
  await t.rejects(runRound(pair, { paused: late }), { code: 'timeout' })
  t.equal(await finish(pair.copy), 'incomplete')
  await checkRound(t, pair, 0)
})

t.test('a copy of files that rest is completed although their scan outlasts a pause', async (t) => {
  trustStamps(t)
  const pair = withFile(t)
  const scans = t.capture(Differences.prototype, 'find', Differences.prototype.find)
  const paused: Job['paused'] = async (work) => {
    scans()
    await work()
    if (scans().length > 0) throw new CodedError('timeout', 'the pause ended')
  }
  t.match(await runRound(pair, { paused }), { isComplete: true })
  t.same(describeTrees(pair.copy.directories), describeTrees(pair.primary.directories))
})

t.test('a precopy does not change a complete copy without a successful pause', async (t) => {
  const pair = withFile(t)
  await runRound(pair)
  const before = describeTrees(pair.copy.directories)
  overwrite(`${pair.from}/file`, 0)
  await t.rejects(runRound(pair, { paused: late, isPrecopy: true }), { code: 'timeout' })
  t.equal(await finish(pair.copy), 'complete')
  t.same(describeTrees(pair.copy.directories), before)
})

t.test('a lost or damaged state file is rebuilt without sending data', async (t) => {
  const pair = withFile(t)
  await runRound(pair)
  const [primary, copy] = [pair.primary.stateDirectory, pair.copy.stateDirectory]
  for (const path of [`${primary}/index`, `${primary}/tags`, `${copy}/state`]) {
    fs.truncateSync(path, 10)
    await checkRound(t, pair, 0)
  }
})

t.test('a modified copy is reported, and repaired from a journal', async (t) => {
  const pair = withFile(t)
  await runRound(pair)
  overwrite(`${pair.to}/file`, 0)
  fs.writeFileSync(`${pair.to}/extra`, 'not on the primary')
  await t.rejects(runRound(pair, { paused: late }), { code: 'timeout' })
  t.ok(fs.existsSync(`${pair.to}/extra`))
  t.equal(await finish(pair.copy), 'modified')
  await checkRound(t, pair, block)
})

t.test('a file of the copy that has a name outside the volume is replaced', async (t) => {
  const pair = withFile(t)
  await runRound(pair)
  fs.linkSync(`${pair.to}/file`, `${pair.to}.outside`)
  const before = fs.readFileSync(`${pair.to}.outside`)
  overwrite(`${pair.from}/file`, 0)
  await checkRound(t, pair, fileBytes)
  t.ok(fs.readFileSync(`${pair.to}.outside`).equals(before))
})

t.test(
  'a journal whose passes reuse paths can be applied again after a crash at any change',
  async (t) => {
    const { apply } = Copy.prototype
    let left = Infinity
    t.capture(Copy.prototype, 'apply', function (this: Copy, change: Parameters<typeof apply>[0]) {
      apply.call(this, change)
      if (--left === 0) throw new CodedError('unavailable', 'the receiver crashed')
    })
    trustStamps(t)
    for (let count = 1, hasCrashed = true; hasCrashed; count++) {
      const pair = makePair(scratchDirectory(t))
      const at = (path: string): string => `${pair.from}/${path}`
      fs.mkdirSync(at('d/e'), { recursive: true })
      for (const path of ['a', 'b', 'c', 'd/e/f']) fs.writeFileSync(at(path), path)
      await runRound(pair)
      for (const path of ['a', 'd/e/f']) fs.appendFileSync(at(path), ' has changed')
      fs.linkSync(at('c'), at('link'))
      const paused: Job['paused'] = async (work) => {
        for (const path of ['a', 'c', 'd']) fs.rmSync(at(path), { recursive: true })
        fs.linkSync(at('b'), at('a'))
        for (const path of ['c', 'd']) fs.writeFileSync(at(path), 'a new file')
        return await work()
      }
      left = count
      hasCrashed = await runRound(pair, { paused }).then(
        () => false,
        () => true,
      )
      t.equal(hasCrashed, left === 0)
      left = Infinity
      t.equal(await finish(pair.copy), 'complete')
      t.same(describeTrees([pair.to]), describeTrees([pair.from]), `after ${count} changes`)
    }
  },
)

t.test('a journal that cannot be applied', async (t) => {
  const withJournal = async (t: Test): Promise<{ pair: Pair; journal: string }> => {
    const pair = withFile(t)
    await runRound(pair)
    overwrite(`${pair.from}/file`, 0)
    const restore = t.capture(Copy.prototype, 'apply', () => {
      throw new CodedError('unavailable', 'the receiver crashed')
    }).restore
    await t.rejects(runRound(pair))
    restore()
    const name = fs.readdirSync(pair.copy.stateDirectory).find((each) => each !== 'state')
    return { pair, journal: `${pair.copy.stateDirectory}/${name}` }
  }
  t.test('makes the copy unusable until the next round, if it is damaged', async (t) => {
    const { pair, journal } = await withJournal(t)
    fs.truncateSync(journal, 100)
    await t.rejects(finish(pair.copy))
    await checkRound(t, pair, block)
  })
  t.test('is dropped if the directory has been replaced', async (t) => {
    const { pair } = await withJournal(t)
    fs.renameSync(pair.to, `${pair.to}.old`)
    fs.mkdirSync(pair.to)
    t.equal(await finish(pair.copy), 'incomplete')
    t.same(fs.readdirSync(pair.to), [])
  })
})

t.test('compressible data is sent compressed', async (t) => {
  const pair = makePair(scratchDirectory(t))
  const [from, to] = [pair.primary.directories, pair.copy.directories]
  fs.writeFileSync(`${from[0]}/text`, 'a line of a log\n'.repeat(fileBytes / 16))
  t.ok((await runRound(pair)).sentBytes < fileBytes / 100)
  t.same(describeTrees(to), describeTrees(from))
})

t.test('invalid records are refused, and change nothing outside the volume', async (t) => {
  const directory = scratchDirectory(t)
  const outside = `${directory}/outside`
  fs.mkdirSync(outside)
  fs.writeFileSync(`${outside}/file`, 'unchanged')
  const before = describeTrees([outside])
  const at = (path: string) => ({ volume: 0, path })
  const link = (target: string): RoundRecord => {
    return { type: 'create', ...at('link'), entryType: 'symlink', size: 0, target, device: '0' }
  }
  const data = Buffer.from('changed')
  const metadata = {
    entryType: 'file',
    mode: 0o777,
    uid: 1,
    gid: 1,
    mtimeNs: '0',
    xattrs: [],
  } as const
  const cases: Record<string, readonly (RoundRecord | Buffer)[]> = {
    'a path with ..': [{ type: 'remove', ...at('../../../outside/file') }],
    'an absolute path': [{ type: 'truncate', ...at(`${outside}/file`), size: 0 }],
    'characters whose low bytes are dots': [{ type: 'remove', ...at('\u012e\u012e') }],
    'damaged compressed data': [{ type: 'compressed', data }],
    'compressed data that expands beyond the limit': [
      { type: 'compressed', data: zstdCompressSync(Buffer.alloc(5_000_000)) },
    ],
    'nested compression': [
      compressRecords(encodeRecord({ type: 'compressed', data: Buffer.alloc(1_000) })),
    ],
    'a removal of the root': [{ type: 'remove', ...at('') }],
    'an unknown volume': [{ type: 'remove', volume: 1, path: 'file' }],
    'a file below a link': [link(outside), { type: 'truncate', ...at('link/file'), size: 0 }],
    'a write to a link': [
      link(`${outside}/file`),
      { type: 'write', ...at('link'), offset: 0, data },
    ],
    'the mode of a link': [
      link(`${outside}/file`),
      { type: 'metadata', ...at('link'), ...metadata },
    ],
    'a hard link through a link': [
      link(outside),
      { type: 'link', ...at('b'), existing: 'link/file' },
    ],
    'a record of the other direction': [{ type: 'done' }],
    'a huge record': [Buffer.alloc(8, 0xff)],
  }
  for (const [name, records] of Object.entries(cases)) {
    const { copy } = makePair(`${directory}/${name}`)
    const [left, right] = connect()
    const key = new Uint8Array(32)
    left.write(
      encodeRecord({ type: 'hello', roundId: '', volumeCount: 1, cipher: 'aes-256-gcm', key }),
    )
    for (const record of records)
      left.write(Buffer.isBuffer(record) ? record : encodeRecord(record))
    left.write(encodeRecord({ type: 'commit', roundId: 'a', isComplete: true }))
    await t.rejects(
      receive({ ...copy, overwrites: [] }, jobOf(right)),
      { code: /^(invalid-argument|bad-request)$/ },
      name,
    )
    t.equal(await finish(copy), 'incomplete')
  }
  t.same(describeTrees([outside]), before)
})
