// Plants bugs (mutants) one at a time, and checks that the tests detect each of them.
//
//   node scripts/test/mutants.ts [NAME...]
//
// A NAME is "raft", a subject of test/mutants or one source file of a subject. By default, all
// subjects run. The script exits with 1 if a mutant survives that is not marked as harmless.

import { reasonOf } from '../../core/base/error.ts'
import { subjects } from '../../test/mutants/subjects.ts'
import { run, stopGroupsOnSignal } from '../process.ts'
import { type Subject, testSubject } from './mutants/subject.ts'

const raftMsMax = 6 * 60 * 60_000

function select(name: string): Subject {
  const owner = Object.values(subjects).find(({ sources }) => sources.includes(name))
  const subject = subjects[name] ?? (owner && { ...owner, sources: [name] })
  if (subject !== undefined) return subject
  const known = ['raft', ...Object.keys(subjects)].join(', ')
  throw new Error(`${name} is neither a subject (${known}) nor a source file of one`)
}

/** Reports whether all mutants were detected. */
async function test(name: string): Promise<boolean> {
  if (name === 'raft') {
    const args = [...process.execArgv, `${import.meta.dirname}/mutants/raft.ts`]
    return (await run(process.execPath, args, { timeoutMs: raftMsMax, echo: true })).code === 0
  }
  const { killedCount, harmlessCount, survivors } = await testSubject(select(name))
  console.log(
    `${name}: ${killedCount} killed, ${harmlessCount} harmless, ${survivors.length} survived`,
  )
  return survivors.length === 0
}

try {
  stopGroupsOnSignal()
  const names = process.argv.slice(2)
  for (const name of names.length > 0 ? names : [...Object.keys(subjects), 'raft']) {
    if (!(await test(name))) process.exitCode = 1
  }
} catch (error) {
  console.error(`mutants: ${reasonOf(error)}`)
  process.exitCode = 2
}
