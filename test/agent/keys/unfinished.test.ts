// A cluster that an agent was making when it was killed: the next one erases it, and nothing else.

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { eraseUnfinished, markFinished, markUnfinished } from '../../../agent/keys/identity.ts'

const folder = mkdtempSync(join(tmpdir(), 'skep-unfinished-'))
t.teardown(() => rmSync(folder, { recursive: true, force: true }))
const log = join(folder, 'raft', 'wal-1')

async function begin(): Promise<void> {
  await markUnfinished(folder)
  mkdirSync(join(folder, 'raft'), { recursive: true })
  writeFileSync(log, 'entries')
}

t.test('what is half made goes', async (t) => {
  await begin()
  t.equal(await eraseUnfinished(folder), true)
  t.notOk(existsSync(log))
  t.equal(await eraseUnfinished(folder), false)
})

t.test('what is finished stays', async (t) => {
  await begin()
  await markFinished(folder)
  t.equal(await eraseUnfinished(folder), false)
  t.ok(existsSync(log))
})

t.test('what a released agent has gone on with stays', async (t) => {
  await begin()
  const later = new Date(statSync(join(folder, 'unfinished')).mtimeMs + 3_600_000)
  utimesSync(log, later, later)
  t.equal(await eraseUnfinished(folder), false)
  t.ok(existsSync(log))
  t.equal(await eraseUnfinished(folder), false)
})

t.test('a worker that a released agent has joined with stays', async (t) => {
  await begin()
  const identity = join(folder, 'node.state')
  const later = new Date(statSync(join(folder, 'unfinished')).mtimeMs + 3_600_000)
  writeFileSync(identity, 'a worker')
  utimesSync(identity, later, later)
  t.equal(await eraseUnfinished(folder), false)
  t.ok(existsSync(identity))
})
