// Tests what becomes of a real copy and its journal when the members of its group change.

import fs from 'node:fs'
import t, { type Test } from 'tap'
import { noteMembers, receivedDirectory, regroup } from '../../../../agent/volume/copies/regroup.ts'
import { Copy } from '../../../../agent/volume/sync/copy.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { createSemaphore } from '../../../../net/base/semaphore.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { makePair, runRound } from '../sync/pair.ts'

const { signal } = new AbortController()
const complete = { groupId: 'g', epoch: 1, state: 'complete' }
const usable = { ...complete, isOriginal: true }
const order = (id: string, ...names: string[]) => ({ id, epoch: 3, names, relatedIds: ['g'] })

/** Makes a copy of the volumes "0" and "1" in group g, without a list of members, as 0.3.0 does. */
async function makeCopy(t: Test) {
  const directory = scratchDirectory(t)
  const all = new Map(['0', '1'].map((name) => [name, complete]))
  const context = {
    directory,
    queues: { regroups: createSemaphore(1) },
    records: { all, save: async ([name], record) => all.set(name, record) },
    access: { open: (names, work) => work(names.map((name) => `${directory}/copy/${name}`)) },
  }
  const made = makePair(directory, 2)
  const pair = { ...made, copy: { ...made.copy, stateDirectory: receivedDirectory(context, 'g') } }
  fs.writeFileSync(`${pair.from}/file`, 'first')
  await runRound(pair)
  const leaveJournal = async (): Promise<void> => {
    fs.writeFileSync(`${pair.from}/file`, 'second')
    const { restore } = t.capture(Copy.prototype, 'apply', () => {
      throw new CodedError('unavailable', 'the receiver crashed')
    })
    await t.rejects(runRound(pair))
    restore()
  }
  return { context, pair, all, leaveJournal }
}

t.test('an interrupted round is finished before the members change', async (t) => {
  for (const next of [order('g', '0', '1', '2'), order('g', '0'), order('other', '1')]) {
    const { context, pair, all, leaveJournal } = await makeCopy(t)
    await leaveJournal()
    await regroup(context, next, signal)
    t.equal(fs.readFileSync(`${pair.to}/file`, 'utf8'), 'second')
    t.strictSame([...all.values()], [usable, usable])
  }
})

t.test('the rounds stay while their members do', async (t) => {
  const { context, pair, all } = await makeCopy(t)
  await regroup(context, order('g', '0', '1'), signal)
  await noteMembers(context, order('g', '0', '1'), signal)
  all.set('former', complete)
  await regroup(context, order('g', '0', '1'), signal)
  await regroup(context, order('other', 'former'), signal)
  t.ok(fs.existsSync(`${pair.copy.stateDirectory}/state`))
})

t.test('a copy that another program has modified does not become usable', async (t) => {
  const { context, pair, all } = await makeCopy(t)
  fs.writeFileSync(`${pair.to}/file`, 'modified')
  await regroup(context, order('g', '0'), signal)
  t.strictSame(all.get('0'), complete)
})

t.test('a copy outlasts the loss of another volume, unless its round was unfinished', async (t) => {
  for (const isUnfinished of [false, true]) {
    const { context, pair, all, leaveJournal } = await makeCopy(t)
    if (isUnfinished) await leaveJournal()
    fs.rmdirSync(pair.copy.directories[1])
    await regroup(context, order('g', '0'), signal)
    t.strictSame(all.get('0'), isUnfinished ? { ...complete, state: 'partial' } : usable)
  }
})
