// Entry of the executable made by scripts/build/build.ts: loads the programs inside of it.
//
//   main     <- main.ts          chooses the next or the last, and stays in memory with it
//   agent    <- run-command.ts   what all commands need, and `node ls`: under 110 kB
//   services, version, plain     `service ls`; `version`; the table of the commands that are in no group
//   commands                     the other commands, 1 MB, of which a run touches what it needs
//   daemon   <- run-daemon.ts    the rest: 2 MB, compressed to a quarter
//
// Each is a file of JavaScript, those of commands with a code cache beside them: functions that V8 has compiled
// at build time, and among them those that a command runs when it runs. The cache that a single
// executable makes of its own main file lacks these, and costs a command a quarter more time.

import { getRawAsset } from 'node:sea'
import { Script } from 'node:vm'

/** What the build wraps around each program. */
type Wrapped = (
  exports: unknown,
  require: (name: string) => unknown,
  module: { readonly exports: unknown },
) => void

/** One of the programs that the commands are split into: scripts/build/split-program.ts. */
interface Part {
  readonly files: Readonly<Record<string, () => unknown>>
}

const parts: Record<string, Part> = {}
const files: Record<string, unknown> = {}

function load(program: string, code: Uint8Array): unknown {
  const source = Buffer.from(code.buffer, code.byteOffset, code.byteLength).toString('latin1')
  const cache = Buffer.from(getRawAsset(`${program}.cache`))
  const filename = `${program}.cjs`
  // The daemon has none, nor has anything that was built for another architecture without its emulator.
  const script = new Script(source, cache.length === 0 ? filename : { filename, cachedData: cache })
  if (script.cachedDataRejected === true) process.emitWarning(`code cache of ${filename} rejected`)
  const module = { exports: {} }
  const wrapped = script.runInThisContext() as Wrapped
  wrapped(module.exports, requireModule, module)
  return module.exports
}

function requireModule(name: string): unknown {
  if (name.endsWith('/run-daemon.ts')) return load('daemon', unpackedDaemon())
  if (name.endsWith('/run-command.ts')) return fileOf('agent', 'agent/run-command.ts')
  const [program = '', path = ''] = name.split(':')
  if (path.endsWith('.ts')) return fileOf(program, path)
  const found = process.getBuiltinModule(name)
  if (found === undefined) throw new Error(`the executable holds no module ${name}`)
  return found
}

/** The exports of a source file, which runs when it is first asked for. */
function fileOf(program: string, path: string): unknown {
  parts[program] ??= load(program, assetOf(`${program}.cjs`)) as Part
  files[path] ??= parts[program].files[path]?.()
  return files[path]
}

/** Commands do without it, and without the module that unpacks it. */
function unpackedDaemon(): Uint8Array {
  const { zstdDecompressSync } = process.getBuiltinModule('node:zlib')
  return zstdDecompressSync(assetOf('daemon.cjs.zst'))
}

function assetOf(name: string): Uint8Array {
  return new Uint8Array(getRawAsset(name))
}

load('main', assetOf('main.cjs'))
