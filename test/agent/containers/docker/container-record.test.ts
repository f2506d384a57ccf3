// Tests which exits of Docker's containers are attributed to the machine.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { finishVolatileWrites } from '../../../../agent/base/volatile-file.ts'
import { ContainerRecord } from '../../../../agent/containers/docker/container-record.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const exit = { exitCode: 0, isOomKilled: false }

t.test('an exit is an interruption only if it is first seen in a later engine run', async (t) => {
  const path = join(scratchDirectory(t), 'record.json')
  /** Simulates a new agent process, and returns the containers that count as interrupted. */
  const list = async (run: string, ids: readonly string[]): Promise<readonly string[]> => {
    const record = new ContainerRecord({ path, log: () => {} })
    record.noteList(run, ids)
    await finishVolatileWrites()
    return ids.filter((id) => record.explain(id, exit).cause === 'machine')
  }
  await list('first', [])
  t.same(await list('first', ['crashed']), [], 'only the agent was restarted')
  t.same(await list('second', ['crashed', 'stopped']), ['stopped'])
  t.same(await list('second', ['crashed', 'stopped', 'later']), ['stopped'])
  writeFileSync(path, '')
  t.same(await list('second', ['cut']), ['cut'], 'a power failure has emptied the file')
})
