// Garbage collection on request. V8 hands its collector only to contexts that are made under --expose-gc, and refuses
// every code cache that was made under other flags, those of Node's own modules too: started with that flag, a command
// takes a quarter longer. So it is set just while one empty context is made, by the first who asks in each thread.

let collect: NodeJS.GCFunction | undefined = globalThis.gc

/** Collects all garbage of this thread, or only the young. */
export function collectGarbage(type: 'major' | 'minor' = 'major'): void {
  collect ??= findCollector()
  if (type === 'major') collect?.()
  else collect?.({ type })
}

/** Flags are the process's: undefined if another thread has just taken this one back, and found the next time. */
function findCollector(): NodeJS.GCFunction | undefined {
  const { setFlagsFromString } = process.getBuiltinModule('node:v8')
  const { runInNewContext } = process.getBuiltinModule('node:vm')
  setFlagsFromString('--expose-gc')
  const found: NodeJS.GCFunction | undefined = runInNewContext('globalThis.gc')
  setFlagsFromString('--no-expose-gc')
  return found
}
