// Starts in-memory executables on the real kernel.

import { closeSync, openSync, readFileSync } from 'node:fs'
import t from 'tap'
import { spawnFromMemory } from '../../../../../agent/containers/runtime/launcher/launcher.ts'
import { waitForEnd } from '../../../../../net/linux/spawn.ts'

t.test(
  'an in-memory executable starts regardless of how many descriptors it receives',
  async (t) => {
    const nothing = openSync('/dev/null', 'r+')
    t.teardown(() => closeSync(nothing))
    const program = readFileSync('/bin/true')
    for (const count of [1, 64]) {
      const descriptors = Array.from({ length: count }, () => nothing)
      t.doesNotThrow(() => waitForEnd(spawnFromMemory(program, descriptors)), `${count}`)
    }
  },
)
