// Runs every text scenario and compares its output with the expected output in the file. `REWRITE=1
// node test/core/raft/scenarios.test.ts` updates the files. Review the diff afterwards.

import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { playScenario } from './scenario.ts'

const directory = join(import.meta.dirname, 'scenarios')
for (const name of readdirSync(directory).sort()) {
  t.test(name, async (t) => {
    const path = join(directory, name)
    const text = readFileSync(path, 'utf8')
    const played = playScenario(text)
    if (process.env['REWRITE'] === '1') writeFileSync(path, played)
    else t.equal(played, text)
  })
}
