// The mutants are edits of source text, so a rename or a reformatting can invalidate them. This test
// detects that without the long run of `make mutants`.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { mutants } from '../../sim/mutants.ts'

const root = join(import.meta.dirname, '../../..')

t.test('the text that each mutant replaces occurs exactly once in its file', async (t) => {
  const outdated = mutants.flatMap(({ name, edits }) =>
    edits
      .filter(({ file, find }) => readFileSync(join(root, file), 'utf8').split(find).length !== 2)
      .map(({ file }) => `${name}: ${file}`),
  )
  t.same(outdated, [])
})

t.test('the simulator and the scenarios run in the copy of the tree', { timeout: 0 }, async (t) => {
  const args = ['scripts/test/mutants/raft.ts', '--only', 'commit-old-term', '--seeds', '1']
  const ended = await run(process.execPath, args, { timeoutMs: 300_000, cwd: root })
  t.match(ended, { code: 0, stdout: /1 of 1 bugs killed \(1 by a scenario\)/ })
})
