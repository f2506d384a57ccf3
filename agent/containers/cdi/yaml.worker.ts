// The worker thread that parses a CDI specification in YAML. The parser is a separate program, so
// the daemon does not hold it in memory.

import { parentPort, workerData } from 'node:worker_threads'
import { parse } from 'yaml'
import { present } from '../../../core/base/assert.ts'

// Scalars remain strings, so that an unquoted device name such as 0 or a mode such as 0755 in a
// hook's arguments keeps its spelling.
const document: unknown = parse(String(workerData), {
  schema: 'failsafe',
  customTags: ['null'],
  merge: true,
  logLevel: 'error',
})
present(parentPort, 'the port to the main thread').postMessage(document)
