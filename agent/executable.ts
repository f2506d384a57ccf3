// The entry point of the executable that scripts/build/build.ts creates. It loads the embedded
// programs:
//
//   main      <- main.ts          chooses one of the other two, and stays in memory with it
//   commands  <- run-command.ts   every command except `agent daemon`; 1 MB
//   daemon    <- run-daemon.ts    2 MB, compressed to a quarter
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

function load(program: string, code: Uint8Array): unknown {
  const source = Buffer.from(code.buffer, code.byteOffset, code.byteLength).toString('latin1')
  const cache = Buffer.from(getRawAsset(`${program}.cache`))
  const filename = `${program}.cjs`
  // The daemon has no V8 code cache. The other programs also lack a cache if they were cross-built
  // for another architecture and no emulator was available.
  const script = new Script(source, cache.length === 0 ? filename : { filename, cachedData: cache })
  // V8 rejects the cache after any change of its flags, as in `agent ui` or through NODE_OPTIONS.
  // The program then only starts more slowly, so the message is for developers.
  if (script.cachedDataRejected === true && process.env['NODE_DEBUG'] === 'skep')
    process.emitWarning(`code cache of ${filename} rejected`)
  const module = { exports: {} }
  const wrapped = script.runInThisContext() as Wrapped
  wrapped(module.exports, requireModule, module)
  return module.exports
}

function requireModule(name: string): unknown {
  if (name.endsWith('/run-daemon.ts')) return load('daemon', unpackedDaemon())
  if (name.endsWith('/run-command.ts')) return load('commands', assetOf('commands.cjs'))
  const found = process.getBuiltinModule(name)
  if (found === undefined) throw new Error(`the executable does not contain the module ${name}`)
  return found
}

/**
 * Decompresses the daemon's code. node:zlib is loaded only here, because CLI commands do not need
 * that module.
 */
function unpackedDaemon(): Uint8Array {
  const { zstdDecompressSync } = process.getBuiltinModule('node:zlib')
  return zstdDecompressSync(assetOf('daemon.cjs.zst'))
}

function assetOf(name: string): Uint8Array {
  return new Uint8Array(getRawAsset(name))
}

load('main', assetOf('main.cjs'))
