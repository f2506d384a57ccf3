// Trades speed for memory in V8. A burst of work makes its optimizing compilers allocate about 20 MB,
// and their code competes for the file cache. A manager with 256 MB then stalls for minutes.
//
// The traffic process keeps the compilers, because it has little code and serves every request.

import { totalmem } from 'node:os'

/** Machines that are sold with 512 MB report more than this, and those with 256 MB report less. */
const smallBytesMax = 320 * 2 ** 20

/** Applies to all threads. V8 rejects the code caches of the modules that are loaded afterwards. */
export function preferMemoryToSpeed(): void {
  const { setFlagsFromString } = process.getBuiltinModule('node:v8')
  setFlagsFromString('--semi-space-growth-factor=1 --no-turbofan --no-maglev')
}

export function adaptToSmallMachine(): void {
  if (totalmem() < smallBytesMax) preferMemoryToSpeed()
}
