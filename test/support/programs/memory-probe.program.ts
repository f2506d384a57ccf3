// Measures an agent's live memory when it is loaded before the agent (node --import). On SIGWINCH,
// it collects garbage and writes the remaining size to the file that MEMORY_PROBE names.

import { renameSync, writeFileSync } from 'node:fs'
import { collectGarbage } from '../../../net/native/garbage.ts'

const path = process.env['MEMORY_PROBE'] ?? ''

process.on('SIGWINCH', () => {
  // Two collections are needed, because finalizers from the first collection release more objects.
  collectGarbage()
  setImmediate(() => {
    collectGarbage()
    const { heapUsed, arrayBuffers } = process.memoryUsage()
    writeFileSync(`${path}.new`, String(heapUsed + arrayBuffers))
    renameSync(`${path}.new`, path)
  })
})
