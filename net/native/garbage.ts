// Triggers garbage collection on request. V8 exposes its collector only to contexts that are
// created while --expose-gc is set. Starting Node with that flag would invalidate all code caches,
// including those of Node's own modules, and make a CLI command 25% slower. Therefore, when a
// thread first needs the collector, it sets the flag, creates one empty context, and clears the
// flag again.

let collect: NodeJS.GCFunction | undefined = globalThis.gc

/**
 * Collects this thread's garbage. A minor collection covers only the young generation. After a
 * major collection, V8 keeps most of the free memory for reuse. A shrinking collection also compacts
 * the heap and returns that memory to the system, and takes about twice as long.
 */
export function collectGarbage(type: 'major' | 'minor' | 'shrinking' = 'major'): void {
  collect ??= findCollector()
  if (type === 'major') collect?.()
  else if (type === 'minor') collect?.({ type })
  else collect?.({ type: 'major', execution: 'sync', flavor: 'last-resort' })
}

/**
 * Returns V8's `gc` function, which requires the flag --expose-gc. All threads share V8's flags, so
 * this function returns undefined if another thread has just cleared that flag. The next call tries
 * again.
 */
function findCollector(): NodeJS.GCFunction | undefined {
  const { setFlagsFromString } = process.getBuiltinModule('node:v8')
  const { runInNewContext } = process.getBuiltinModule('node:vm')
  setFlagsFromString('--expose-gc')
  const found: NodeJS.GCFunction | undefined = runInNewContext('globalThis.gc')
  setFlagsFromString('--no-expose-gc')
  return found
}
