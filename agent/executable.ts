// The entry point of the executable that scripts/build/build.ts creates. It loads the embedded
// programs:
//
//   main      <- main.ts          chooses one of the others, and stays in memory with it
//   commands  <- run-command.ts   every command except `agent daemon`; 1 MB
//   daemon    <- run-daemon.ts    compressed chunks, each of which is loaded on first use
//   paths     <- base/path-operations.ts   the child process that accesses users' paths
//   traffic   <- traffic/process/run-traffic.ts   the process that serves ports, domains and DNS
//
// The first two programs have a code cache that was filled by running common commands at build
// time. Node can create its own cache for the main file of a single executable. Node's cache is not
// enough, because it lacks the functions that V8 compiles only when they are first called.

import { getRawAsset } from 'node:sea'
import { Script } from 'node:vm'

/** The function that the build wraps around each program. */
type Wrapped = (
  exports: unknown,
  require: (name: string) => unknown,
  module: { readonly exports: unknown },
) => void

/**
 * A buffer of this size does not come from Node's buffer pool. Smaller buffers would use up the pool
 * for every few chunks, and each small constant of a chunk would then keep a whole pool in memory.
 */
const unpooledBytes = Buffer.poolSize

/** The exports of the daemon's chunks that have been loaded. */
const chunks = new Map<string, unknown>()

function loadProgram(program: string): unknown {
  const filename = `${program}.cjs`
  const source = Buffer.from(getRawAsset(filename)).toString('latin1')
  const cache = Buffer.from(getRawAsset(`${program}.cache`))
  // The cache is empty if the program was cross-built for another architecture without an emulator.
  const script = new Script(source, cache.length === 0 ? filename : { filename, cachedData: cache })
  // V8 rejects the cache after any change of its flags, as in `agent ui` or through NODE_OPTIONS.
  // The program then only starts more slowly, so the message is for developers.
  if (script.cachedDataRejected === true && process.env['NODE_DEBUG'] === 'skep')
    process.emitWarning(`code cache of ${filename} rejected`)
  return run(script)
}

/** Loads a chunk of the daemon once. node:zlib is loaded only here, because commands do not need it. */
function loadChunk(filename: string): unknown {
  if (!chunks.has(filename)) {
    const { zstdDecompressSync } = process.getBuiltinModule('node:zlib')
    const code = zstdDecompressSync(getRawAsset(`${filename}.zst`), { chunkSize: unpooledBytes })
    chunks.set(filename, run(new Script(code.toString('latin1'), filename)))
  }
  return chunks.get(filename)
}

function run(script: Script): unknown {
  const module = { exports: {} }
  const wrapped = script.runInThisContext() as Wrapped
  wrapped(module.exports, requireModule, module)
  return module.exports
}

function requireModule(name: string): unknown {
  if (name.endsWith('/run-daemon.ts')) return loadChunk('daemon.cjs')
  if (name.endsWith('/run-command.ts')) return loadProgram('commands')
  if (name.endsWith('/path-operations.ts')) return loadChunk('paths.cjs')
  if (name.endsWith('/run-traffic.ts')) return loadChunk('traffic.cjs')
  if (name.startsWith('./')) return loadChunk(name.slice(2))
  const found = process.getBuiltinModule(name)
  if (found === undefined) throw new Error(`the executable does not contain the module ${name}`)
  return found
}

loadProgram('main')
