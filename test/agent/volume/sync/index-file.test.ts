// The index is read and written in pieces, and stays the JSON value that released agents use.

import fs from 'node:fs'
import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { encodeIndex, readHeader, readRows } from '../../../../agent/volume/sync/index-file.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { makePair, runRound } from './pair.ts'
import { describeTrees } from './trees.ts'

t.test('the pieces equal the whole value, whatever the paths contain', async (t) => {
  const header = { roundId: 'r', cipher: 'aes-256-gcm', key: '00', tagsBytes: 16 } as const
  const parts = ['}]', '}],[', ',{', ',{"type":"', '\\', '\xff\xe9', ']],[[', ',"volumes":[[']
  const entry = { type: 'file', size: 1, tagsAt: 0, links: '', stamp: '1 2' } as const
  const volumes = [1, 3_000, 1, 1, 500].map((count) =>
    Array.from({ length: count }, (_, at) => [
      at === 77 ? '\x01'.repeat(51_200) : parts[at % 8].repeat(at % 11),
      entry,
    ]),
  )
  const rows = volumes.flatMap((list, volume) => list.map((each) => [volume, ...each]))
  const bytes = Buffer.concat([...encodeIndex(header, rows)])
  t.ok(bytes.toString() === JSON.stringify({ ...header, volumes }))
  const fd = fs.openSync(`${scratchDirectory(t)}/index`, 'w+')
  t.teardown(() => fs.closeSync(fd))
  fs.writeSync(fd, bytes)
  t.same(readHeader(fd), header)
  t.ok(JSON.stringify([...readRows(fd)]) === JSON.stringify(rows))
  for (const size of [bytes.length - 1, bytes.length - 3, 65_536, 10, 0]) {
    fs.ftruncateSync(fd, size)
    t.throws(() => [...readRows(fd)], `a file cut to ${size} bytes is refused`)
  }
})

t.test(
  'the unsorted index of a release is used, so no file is sent or compared again',
  async (t) => {
    t.capture(systemClock, 'nowMs', () => Date.now() + 60_000)
    const pair = makePair(scratchDirectory(t), 2)
    for (const name of ['a', 'b', 'c']) fs.writeFileSync(`${pair.from}/${name}`, name)
    fs.linkSync(`${pair.from}/a`, `${pair.from}/\xe9`)
    await runRound(pair)
    const path = `${pair.primary.stateDirectory}/index`
    const index = JSON.parse(fs.readFileSync(path, 'utf8'))
    index.volumes[0].reverse()
    fs.writeFileSync(path, JSON.stringify(index))
    t.match(await runRound(pair), { sentBytes: 0 })
    fs.rmSync(`${pair.from}/b`)
    await runRound(pair)
    t.same(describeTrees(pair.copy.directories), describeTrees(pair.primary.directories))
  },
)
