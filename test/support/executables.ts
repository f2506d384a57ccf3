// Provides the executables for tests of upgrades: other versions of the agent under test, versions
// that fail as a daemon, and agents that run from their own copy of the executable.

import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { zstdCompressSync } from 'node:zlib'
import { findStamp, sealExecutable } from '../../agent/upgrade/files/stamp.ts'
import { Agent, type AgentOptions, agentCommand } from './agent.ts'
import type { Host } from './lab.ts'

/** Code that runs before the daemon's own code. The commands, including --version, still work. */
const faults = {
  /** The process is killed before any of the daemon's code runs. */
  crash: `process.kill(process.pid, 'SIGKILL')`,
  /** The daemon starts, and then has an uncaught error. */
  throw: `setTimeout(() => { throw new Error('a fault of the test') }, 300)`,
  hang: 'Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)',
  exit: 'process.exit(0)',
  /** The daemon works, except that the measurement of resource usage throws. */
  bug: `{
    const zlib = require('node:zlib'), unpack = zlib.zstdDecompressSync
    zlib.zstdDecompressSync = (...args) =>
      Buffer.from(unpack(...args).toString('latin1').replaceAll('.findSources(', '.findNothing('), 'latin1')
  }`,
} as const

export type Fault = keyof typeof faults

export interface Variant {
  /** It must have as many characters as the real version. The default is the next minor version. */
  readonly version?: string
  readonly fault?: Fault
  /** JavaScript that runs before the daemon's own code. */
  readonly prelude?: string
  /** The executable to copy. The default is the agent under test. */
  readonly from?: string
}

/**
 * Writes an executable that passes all checks of an upgrade, and returns its version. The daemon's
 * code is moved to the end of the file, and a small loader takes its place.
 */
export function writeVariant(path: string, variant: Variant = {}): string {
  const from = variant.from ?? builtAgent()
  const bytes = readFileSync(from)
  const found = findStamp(bytes)
  if (typeof found === 'string') throw new Error(`the stamp of ${from} is ${found}`)
  const real = found.stamp.version
  const version = variant.version ?? real.replace(/\.(\d+)\./, (_, minor) => `.${+minor + 1}.`)
  if (version.length !== real.length) throw new Error(`${version} must be as long as ${real}`)
  const assets = assetsOf(from, bytes)
  const place = daemonIn(assets)
  const daemon = Buffer.from(place)
  for (let at = assets.indexOf(real); at >= 0; at = assets.indexOf(real, at + 1)) {
    if (!/[\d.]/.test(assets.toString('latin1', at - 1, at))) assets.write(version, at, 'latin1')
  }
  const loader = zstdCompressSync(`(function (exports, require, module) {
    ${variant.fault === undefined ? '' : faults[variant.fault]};
    ${variant.prelude ?? ''};
    const fs = require('node:fs'), packed = Buffer.alloc(${daemon.length})
    const fd = fs.openSync('/proc/self/exe', 'r')
    fs.readSync(fd, packed, 0, packed.length, ${bytes.length})
    fs.closeSync(fd)
    // The version can be in any chunk of the daemon, so every chunk is patched as it is unpacked.
    const zlib = require('node:zlib'), unpack = zlib.zstdDecompressSync
    zlib.zstdDecompressSync = (...args) => {
      const bytes = unpack(...args)
      if (bytes.toString('latin1', 0, 18) !== '(function (exports') return bytes
      return Buffer.from(bytes.toString('latin1').replaceAll('"${real}"', '"${version}"'), 'latin1')
    }
    const code = zlib.zstdDecompressSync(packed).toString('latin1')
    require('node:vm').runInThisContext(code, 'daemon.cjs')(exports, require, module)
  })`)
  // A skippable frame (RFC 8878, section 3.1.2) covers the rest of the asset.
  loader.copy(place)
  place.writeUInt32LE(0x184d2a50, loader.length)
  place.writeUInt32LE(place.length - loader.length - 8, loader.length + 4)
  const executable = Buffer.concat([bytes, daemon])
  sealExecutable(executable)
  writeFileSync(path, executable, { mode: 0o755 })
  return version
}

/** Returns the ELF note in which Node stores the assets of a single executable. */
function assetsOf(path: string, bytes: Buffer): Buffer {
  const word = (at: number): number => Number(bytes.readBigUInt64LE(at))
  const rows = Array.from({ length: bytes.readUInt16LE(56) }, (_, index) => word(32) + index * 56)
  const [note] = rows
    .filter((row) => bytes.readUInt32LE(row) === 4)
    .map((row) => ({ offset: word(row + 8), sizeBytes: word(row + 32) }))
    .sort((a, b) => b.sizeBytes - a.sizeBytes)
  if (note === undefined) throw new Error(`${path} has no assets`)
  return bytes.subarray(note.offset, note.offset + note.sizeBytes)
}

/** An asset is stored as its name, its size in 8 bytes, and its content. */
function daemonIn(assets: Buffer): Buffer {
  const name = 'daemon.cjs.zst'
  for (let at = assets.indexOf(name); at >= 0; at = assets.indexOf(name, at + 1)) {
    const start = at + name.length + 8
    if (assets.readUInt32LE(start) !== 0xfd2fb528) continue
    return assets.subarray(start, start + assets.readUInt32LE(start - 8))
  }
  throw new Error(`the executable has no asset ${name}`)
}

/** Returns the path of the executable under test. */
export function builtAgent(): string {
  const [path, ...rest] = agentCommand()
  if (path === undefined || rest.length > 0) throw new Error('this test needs the built executable')
  return path
}

/** Restarts the daemon however it ends, like systemd. SIGTERM stops the daemon and the loop. */
const restartLoop = `[ "$1" = daemon ] || exec "$0" "$@"
trap 'kill $pid; wait $pid; exit' TERM
while :; do "$0" "$@" & pid=$!; wait $pid; sleep 0.2; done`

export interface InstalledOptions extends Omit<AgentOptions, 'command'> {
  /** The executable to install. The default is the agent under test. */
  readonly from?: string
  /** If this is false, nothing restarts the daemon. The default is true. */
  readonly isSupervised?: boolean
}

/**
 * An agent that runs from its own copy of the executable, which an upgrade may replace. Under the
 * restart loop, `pid` and `kill` refer to the loop, so use `daemonPid` or cut the host's power.
 */
export class InstalledAgent extends Agent {
  readonly installedPath: string

  constructor(host: Host, { from, isSupervised = true, ...options }: InstalledOptions = {}) {
    const path = join(host.directory, 'bin/agent')
    mkdirSync(join(host.directory, 'bin'), { recursive: true })
    copyFileSync(from ?? builtAgent(), path)
    super(host, { ...options, command: isSupervised ? ['sh', '-c', restartLoop, path] : [path] })
    this.installedPath = path
  }

  /** Returns the daemon's process ID in the host's PID namespace. */
  daemonPid(): number {
    return Number(readFileSync(join(this.stateDirectory, 'agent.pid'), 'utf8'))
  }
}

export async function startInstalled(
  host: Host,
  options: InstalledOptions = {},
): Promise<InstalledAgent> {
  const agent = new InstalledAgent(host, options)
  await agent.start()
  return agent
}
