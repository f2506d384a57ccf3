// Loaded before an agent (node --import): at SIGWINCH it collects its garbage, and writes what is left to the
// file that MEMORY_PROBE names.

import { renameSync, writeFileSync } from 'node:fs'
import { collectGarbage } from '../../../net/native/garbage.ts'

const path = process.env['MEMORY_PROBE'] ?? ''

process.on('SIGWINCH', () => {
  // Twice: what a first collection has finalized holds others.
  collectGarbage()
  setImmediate(() => {
    collectGarbage()
    const { heapUsed, arrayBuffers } = process.memoryUsage()
    writeFileSync(`${path}.new`, String(heapUsed + arrayBuffers))
    renameSync(`${path}.new`, path)
  })
})
