// Prepares the Node binary on which the executable is based. This is the pinned Node version for
// the target architecture, without symbols.
//
// The binary for this machine's architecture is in node_modules. The binary for the other
// architecture is fetched with npm and checked against the lock file. Symbols make up a fifth of
// the file. The symbols and the dependency on libatomic are removed before the agent's code is
// added, because the ELF note that holds the code must be appended last. The result is cached under
// a name derived from the original binary.

import { createHash } from 'node:crypto'
import {
  chmodSync,
  existsSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { run } from '../process.ts'
import { removeLibatomic } from './own-atomics.ts'

export const architectures = ['x64', 'arm64'] as const
export type Architecture = (typeof architectures)[number]

/**
 * The Node flags with which the agent runs. They must not include V8 flags (see
 * net/native/garbage.ts).
 */
export const nodeFlags = ['--disable-warning=ExperimentalWarning', '--disable-warning=DEP0111']

const root = join(import.meta.dirname, '../..')
const cache = join(root, 'node_modules/.cache/skep')
const timeoutMs = 10 * 60_000

/**
 * Each build of GNU strip supports only one architecture, so Debian has a separate package for each
 * architecture.
 */
const strips: Readonly<Record<Architecture, { program: string; debianPackage: string }>> = {
  x64: { program: 'x86_64-linux-gnu-strip', debianPackage: 'binutils-x86-64-linux-gnu' },
  arm64: { program: 'aarch64-linux-gnu-strip', debianPackage: 'binutils-aarch64-linux-gnu' },
}

interface Pinned {
  readonly name: string
  readonly version: string
  readonly integrity: string
}

/**
 * Returns the path of the stripped Node for `arch`, and creates it if necessary. Throws if a
 * prerequisite is missing.
 */
export async function strippedNode(arch: Architecture): Promise<string> {
  const pinned = lockedPackage(`node-linux-${arch}`)
  const digest = createHash('sha256').update(pinned.integrity).digest('hex').slice(0, 12)
  const path = join(cache, `${pinned.name}-${pinned.version}-${digest}-free`)
  if (existsSync(path)) return path
  mkdirSync(cache, { recursive: true })
  const source = await nodeBinary(arch, pinned)
  const program = await stripProgram(arch)
  const partial = `${path}.${process.pid}`
  await must(program, ['--strip-unneeded', '-o', partial, source])
  const elf = readFileSync(partial)
  removeLibatomic(elf, arch)
  writeFileSync(partial, elf)
  chmodSync(partial, 0o755)
  renameSync(partial, path)
  return path
}

export function lockedPackage(name: string): Pinned & { readonly license?: string } {
  const lock = JSON.parse(readFileSync(join(root, 'package-lock.json'), 'utf8')) as {
    readonly packages: Readonly<Record<string, Partial<Pinned> & { license?: string }>>
  }
  const entry = lock.packages[`node_modules/${name}`]
  if (entry?.version === undefined || entry.integrity === undefined) {
    throw new Error(`build: package-lock.json has no ${name} with version and integrity`)
  }
  return { ...entry, name, version: entry.version, integrity: entry.integrity }
}

async function nodeBinary(arch: Architecture, pinned: Pinned): Promise<string> {
  const installed = join(root, 'node_modules', pinned.name, 'bin/node')
  return arch === process.arch && existsSync(installed) ? installed : await fetchNode(pinned)
}

/** Returns the program in one of npm's packages of Node, which is fetched and checked once. */
export async function fetchNode(pinned: Pinned): Promise<string> {
  const directory = join(cache, `${pinned.name}-${pinned.version}`)
  const path = join(directory, 'package/bin/node')
  if (existsSync(path)) return path
  const partial = `${directory}.${process.pid}`
  mkdirSync(partial, { recursive: true })
  console.log(`build: fetching ${pinned.name} ${pinned.version}`)
  const spec = `${pinned.name}@${pinned.version}`
  // npm must run on the machine's own Node, not on the pinned Node that runs this script.
  const ownDirectory = dirname(process.execPath)
  const searchPath = (process.env['PATH'] ?? '')
    .split(':')
    .filter((entry) => entry !== ownDirectory)
  const env = { ...process.env, PATH: searchPath.join(':') }
  await must('npm', ['pack', spec, '--silent', '--pack-destination', partial], env)
  const archive = join(partial, `${pinned.name}-${pinned.version}.tgz`)
  const integrity = `sha512-${createHash('sha512').update(readFileSync(archive)).digest('base64')}`
  if (integrity !== pinned.integrity) {
    rmSync(partial, { recursive: true })
    throw new Error(`build: ${spec} has the digest ${integrity}, but must have ${pinned.integrity}`)
  }
  await must('tar', ['-xzf', archive, '-C', partial, 'package/bin/node'])
  rmSync(archive)
  renameSync(partial, directory)
  return path
}

async function stripProgram(arch: Architecture): Promise<string> {
  const { program, debianPackage } = strips[arch]
  if (await isInstalled(program)) return program
  if (arch === process.arch && (await isInstalled('strip'))) return 'strip'
  if (process.getuid?.() === 0 && (await isInstalled('apt-get'))) {
    console.log(`build: installing ${debianPackage}`)
    await must('apt-get', ['update', '-qq'])
    await must('apt-get', ['install', '-y', '-qq', '--no-install-recommends', debianPackage])
    return program
  }
  throw new Error(`build: ${program} is missing; install the package ${debianPackage}`)
}

/** Reports whether a program can be found and started. */
export async function isInstalled(name: string): Promise<boolean> {
  return run(name, ['--version'], { timeoutMs }).then(
    (ended) => ended.code === 0,
    () => false,
  )
}

/**
 * Runs a program and returns its stdout. If the program fails, throws an error that contains its
 * output.
 */
export async function must(
  command: string,
  args: readonly string[],
  env: NodeJS.ProcessEnv = process.env,
  cwd = process.cwd(),
): Promise<string> {
  const ended = await run(command, args, { timeoutMs, env, cwd })
  if (ended.code !== 0) {
    const how = ended.timedOut ? 'timed out' : `exited with ${ended.code ?? ended.signal}`
    throw new Error(`${command} ${args.join(' ')} ${how}:\n${ended.stdout}${ended.stderr}`)
  }
  return ended.stdout
}
