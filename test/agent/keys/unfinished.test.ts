// Tests that the agent erases state left by an interrupted init, join or restore, and no other
// state.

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

const directory = mkdtempSync(join(tmpdir(), 'skep-unfinished-'))
t.teardown(() => rmSync(directory, { recursive: true, force: true }))
const log = join(directory, 'raft', 'wal-1')

async function begin(): Promise<void> {
  await markUnfinished(directory)
  mkdirSync(join(directory, 'raft'), { recursive: true })
  writeFileSync(log, 'entries')
}

t.test('partially created state is erased', async (t) => {
  await begin()
  t.equal(await eraseUnfinished(directory), true)
  t.notOk(existsSync(log))
  t.equal(await eraseUnfinished(directory), false)
})

t.test('completed state is kept', async (t) => {
  await begin()
  await markFinished(directory)
  t.equal(await eraseUnfinished(directory), false)
  t.ok(existsSync(log))
})

t.test('state that an older agent has continued to use is kept', async (t) => {
  await begin()
  const later = new Date(statSync(join(directory, 'unfinished')).mtimeMs + 3_600_000)
  utimesSync(log, later, later)
  t.equal(await eraseUnfinished(directory), false)
  t.ok(existsSync(log))
  t.equal(await eraseUnfinished(directory), false)
})

t.test('a worker that an older agent has joined to a cluster is kept', async (t) => {
  await begin()
  const identity = join(directory, 'node.state')
  const later = new Date(statSync(join(directory, 'unfinished')).mtimeMs + 3_600_000)
  writeFileSync(identity, 'a worker')
  utimesSync(identity, later, later)
  t.equal(await eraseUnfinished(directory), false)
  t.ok(existsSync(identity))
})
