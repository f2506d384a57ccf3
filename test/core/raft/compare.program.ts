// Prints the name of each scenario whose output differs from its file. scripts/test/mutants.ts runs
// this program in a copy of the tree with an injected bug, so it must not depend on installed
// packages.

import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { playScenario } from './scenario.ts'

const directory = join(import.meta.dirname, 'scenarios')
for (const name of readdirSync(directory).sort()) {
  const text = readFileSync(join(directory, name), 'utf8')
  let played = ''
  try {
    played = playScenario(text)
  } catch {
    // A failed assertion also counts as a difference.
  }
  if (played !== text) console.log(name.replace('.txt', ''))
}
