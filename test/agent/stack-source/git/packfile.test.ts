// Tests the readers of packets, packfiles and trees with Git's own packfiles, with crafted packfiles
// and with corrupted input. FUZZ_ROUNDS sets the number of rounds for each fuzzer.

import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { join } from 'node:path'
import { deflateSync } from 'node:zlib'
import t from 'tap'
import { type Entry, packfileOf, rootOf } from '../../../../agent/stack-source/git/fetch-commit.ts'
import { readPackfile } from '../../../../agent/stack-source/git/packfile.ts'
import { lineOf, readPackets } from '../../../../agent/stack-source/git/protocol.ts'
import { findRefs } from '../../../../agent/stack-source/git/read-ref.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { numberedRandom } from '../../../../core/base/random.ts'
import { corruptBytes, pick } from '../../../support/fuzz/corrupt.ts'
import { createRepository } from '../../../support/git-server.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const rounds = Number(process.env['FUZZ_ROUNDS'] ?? 1000)
const directory = scratchDirectory(t)
const { commit, git } = createRepository(directory, 'shop')
const lines = Array.from({ length: 60 }, (_, n) => `line ${n}\n`).join('')
const head = commit({ a: lines, 'b/c': `${lines}c`, 'b/d': `d${lines}c`, e: { link: 'a' } })

const sha1 = (bytes: Buffer): Buffer => createHash('sha1').update(bytes).digest()
const sealed = (body: Buffer): Buffer => Buffer.concat([body, sha1(body)])
const packByGit = (...flags: string[]): Buffer =>
  execFileSync('git', ['pack-objects', '--quiet', '--revs', '--stdout', ...flags], {
    cwd: join(directory, 'shop'),
    input: head,
  })

function size(value: number): number[] {
  return value < 128 ? [value] : [128 + (value % 128), ...size(Math.floor(value / 128))]
}

function entry(
  type: number,
  bytes: Buffer,
  base = Buffer.alloc(0),
  sizeBytes = bytes.length,
): Buffer {
  const header = [128 + type * 16 + (sizeBytes % 16), ...size(Math.floor(sizeBytes / 16))]
  return Buffer.concat([Buffer.from(header), base, deflateSync(bytes)])
}

function pack(entries: readonly Buffer[], count = entries.length): Buffer {
  const header = Buffer.from('PACK\0\0\0\x02\0\0\0\0')
  header.writeUInt32BE(count, 8)
  return sealed(Buffer.concat([header, ...entries]))
}

const base = entry(3, Buffer.from('hello'))
const baseId = sha1(Buffer.from('blob 5\0hello'))
const delta = (...bytes: number[]): Buffer => entry(7, Buffer.from(bytes), baseId)

t.test("both kinds of delta yield Git's objects", async (t) => {
  const ids = git('cat-file', '--batch-all-objects', '--batch-check=%(objectname)').split('\n')
  const [byId, byOffset] = [packByGit(), packByGit('--delta-base-offset')]
  t.ok(byOffset.length < byId.length, 'the packfiles contain deltas')
  for (const each of [byId, byOffset]) t.same([...readPackfile(each, 'sha1').keys()].sort(), ids)
})

t.test('a delta may precede its base', async (t) => {
  const objects = readPackfile(pack([delta(5, 5, 0x91, 1, 4, 1, 33), base]), 'sha1')
  t.same(
    [...objects.values()].map(({ bytes }) => bytes.toString()),
    ['hello', 'ello!'],
  )
})

t.test('malformed and oversized packfiles are refused', async (t) => {
  const cases: readonly (readonly [Buffer, RegExp])[] = [
    [Buffer.alloc(0), /checksum/],
    [Buffer.concat([pack([base]).subarray(0, -20), Buffer.alloc(20)]), /checksum/],
    [pack([base], 2), /ends too early/],
    [pack([base, base], 1), /continues after/],
    [pack([], 50_001), /more than 50000 files/],
    [pack([entry(5, Buffer.from('x'))]), /unknown type 5/],
    [pack([entry(3, Buffer.from('x'), undefined, 2)]), /wrong size/],
    [pack([entry(3, Buffer.alloc(2 ** 20), undefined, 1)]), /cannot be decompressed/],
    [pack([entry(3, Buffer.from('x'), undefined, 2 ** 40)]), /more than 32 MiB/],
    [pack([base, delta(5, ...size(2 ** 31))]), /more than 32 MiB/],
    [pack([delta(5, 0)]), /base of a delta is missing/],
    [pack([entry(6, Buffer.from([0, 0]), Buffer.from([0]))]), /base of a delta is missing/],
    [pack([base, delta(4, 0)]), /does not fit/],
    [pack([base, delta(5, 5, 0x91, 1, 5)]), /ends too early/],
    [pack([base, delta(5, 1, 0x90, 2)]), /malformed/],
    [pack([base, delta(5, 0, 0)]), /malformed/],
    [pack([base, delta(5, 3, 0x90, 2)]), /incomplete/],
  ]
  for (const [bytes, message] of cases) t.throws(() => readPackfile(bytes, 'sha1'), { message })
})

async function walk(each: Entry, depth = 0): Promise<void> {
  if ('read' in each) await each.read()
  if (each.type !== 'directory' || depth > 8) return
  for (const inner of each.list().values()) await walk(inner, depth + 1)
}

const fetchNothing = async () => new Map()

t.test('a tree cannot name a path outside itself or an object that was not sent', async (t) => {
  const rootWith = (name: string, id = baseId): Promise<void> => {
    const tree = Buffer.concat([Buffer.from(`100644 ${name}\0`), id])
    const objects = new Map(readPackfile(pack([base]), 'sha1'))
    objects.set(head, { type: 'commit', bytes: Buffer.from('tree 1\n') })
    return walk(rootOf(objects.set('1', { type: 'tree', bytes: tree }), head, fetchNothing))
  }
  await t.resolves(rootWith('a'))
  for (const name of ['..', '.', '', 'a/b'])
    await t.rejects(rootWith(name), { message: /malformed/ })
  await t.rejects(rootWith('a', Buffer.alloc(20)), { message: /blob 0+ is missing/ })
})

const random = numberedRandom(1)
const packet = (payload: Buffer | string): Buffer =>
  Buffer.concat([
    Buffer.from((payload.length + 4).toString(16).padStart(4, '0')),
    Buffer.from(payload),
  ])
const response = (...payloads: (Buffer | string)[]): Buffer =>
  Buffer.concat([...payloads.map(packet), Buffer.from('0000')])
const packs = [packByGit(), packByGit('--delta-base-offset')]
const good = readPackfile(packByGit(), 'sha1')
const fetched = response('packfile\n', Buffer.concat([Buffer.from([1]), packByGit()]))
const listed = response(`${head} HEAD symref-target:refs/heads/main peeled:${head}\n`)

// The checksum and the compression would catch most corruption, so some fuzzers work beneath them.
const fuzzers: Readonly<Record<string, () => unknown>> = {
  'lists of references': () =>
    findRefs(Array.from(readPackets(corruptBytes(random, listed)), lineOf), ['HEAD']),
  'fetch responses': () =>
    readPackfile(packfileOf(readPackets(corruptBytes(random, fetched))), 'sha1'),
  packfiles: () =>
    readPackfile(sealed(corruptBytes(random, pick(random, packs).subarray(0, -20))), 'sha1'),
  deltas: () =>
    readPackfile(
      pack([base, delta(...corruptBytes(random, Buffer.from([5, 7, 0x91, 1, 4, 1, 33, 0x90, 2])))]),
      'sha1',
    ),
  'trees and commits': () => {
    const [id, { type, bytes }] = pick(random, [...good])
    return walk(
      rootOf(
        new Map(good).set(id, { type, bytes: corruptBytes(random, bytes) }),
        head,
        fetchNothing,
      ),
    )
  },
}

for (const [what, fuzz] of Object.entries(fuzzers)) {
  t.test(`corrupted ${what} cause only coded errors`, async (t) => {
    let refused = 0
    for (let round = 0; round < rounds; round++) {
      try {
        await fuzz()
      } catch (error) {
        if (!(error instanceof CodedError)) throw error
        refused++
      }
    }
    t.ok(refused > 0 && refused < rounds, 'some inputs are accepted and some are refused')
  })
}
