// Runs random volume scenarios with new seeds for SOAK_SECONDS. To reproduce a failure, run:
//
//   node test/soak/volumes.soak.ts SEED

import { changeFault } from '../core/machine/support/change-story.ts'
import { copyFault } from '../core/machine/support/copy-story.ts'
import { dataFault } from '../core/machine/support/data-story.ts'
import { volumeFault } from '../core/machine/support/volume-story.ts'
import { freshSeed } from '../support/seeds.ts'

const [only] = process.argv.slice(2)
const seconds = Number(process.env['SOAK_SECONDS'] ?? 10)
const end = performance.now() + seconds * 1_000
const first = only === undefined ? freshSeed() : Number(only)

let seed = first
do {
  const fault = volumeFault(seed) ?? copyFault(seed) ?? dataFault(seed) ?? changeFault(seed)
  if (fault !== undefined) {
    console.error(`${fault}\nrepeat: node test/soak/volumes.soak.ts ${seed}`)
    process.exit(1)
  }
  seed++
} while (only === undefined && performance.now() < end)
console.log(`volumes: ${seed - first} seeds, nothing found`)
