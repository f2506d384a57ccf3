// Builds dist/agent, a single executable that contains Node, the agent's code and its assets, and
// dist/agent-client.mjs, the client for other systems (client.ts).
//
//   the agent's code (bundle.ts) -------------------+
//   a code cache of its commands (code-cache.ts) ---+--node --build-sea--trim-icu.ts--> dist/agent
//   node-linux-ARCH --strip-------------------------+
//
// A code cache for a foreign architecture must be created by that architecture's Node, which runs
// under qemu. If qemu is not installed, the executable has no code cache. With --archive, the
// executable is also packed together with its libraries (archive.ts).

import { mkdirSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { parseArgs } from 'node:util'
import { sealExecutable } from '../../agent/upgrade/files/stamp.ts'
import { type DebianPackage, packArchive } from './archive.ts'
import { type Bundle, bundle } from './bundle.ts'
import { keepWrites } from './elf.ts'
import { noteOwnBuild } from './fresh-agent.ts'
import { licenseFile } from './licenses.ts'
import {
  type Architecture,
  architectures,
  isInstalled,
  must,
  nodeFlags,
  strippedNode,
} from './node-binary.ts'
import { trimIcu } from './trim-icu.ts'

const root = join(import.meta.dirname, '../..')
const dist = join(root, 'dist')
const codeCache = join(root, 'scripts/build/code-cache.ts')
const bytesMax = 100_000_000

export interface Built {
  /** The path of the executable. */
  readonly path: string
  readonly packages: Bundle['packages']
  /** The packages of the archive's libraries. */
  readonly libraries: readonly DebianPackage[]
}

async function archive(
  arch: Architecture,
  of: { readonly agentPath: string; readonly work: string; readonly license: string },
): Promise<Built['libraries']> {
  const emulator = arch === process.arch ? [] : await emulatorOf(arch)
  if (emulator === undefined) {
    console.log(
      `build: skipping the archive, because ${arch} programs cannot run here; install qemu-user-static`,
    )
    return []
  }
  if (!(await isInstalled('dpkg'))) {
    console.log(
      'build: skipping the archive, because it takes its libraries and their licences from Debian packages',
    )
    return []
  }
  return packArchive({ ...of, output: `${of.agentPath}.tar.zst`, emulator })
}

/** Builds the executable and the client. */
export async function build(arch: Architecture, hasArchive: boolean): Promise<Built> {
  const started = performance.now()
  const name = arch === process.arch ? 'agent' : `agent-${arch}`
  const work = join(dist, `.${name}.${process.pid}`)
  mkdirSync(work, { recursive: true })
  try {
    const built = await bundle(work)
    const client = join(work, 'agent-client.mjs')
    writeFileSync(client, built.client, { mode: 0o755 })
    renameSync(client, join(dist, 'agent-client.mjs'))
    const output = join(dist, name)
    await makeExecutable({ arch, built, work, output })
    noteOwnBuild(output)
    report(output, performance.now() - started)
    const license = readFileSync(built.assets[licenseFile] ?? '', 'utf8')
    writeFileSync(join(dist, licenseFile), license)
    const libraries = hasArchive ? await archive(arch, { agentPath: output, work, license }) : []
    return { path: output, packages: built.packages, libraries }
  } finally {
    rmSync(work, { recursive: true, force: true })
  }
}

async function makeExecutable(plan: {
  readonly arch: Architecture
  readonly built: Bundle
  readonly work: string
  readonly output: string
}): Promise<void> {
  const node = await strippedNode(plan.arch)
  const isForeign = plan.arch !== process.arch
  const emulator = isForeign ? await emulatorOf(plan.arch) : undefined
  if (isForeign && emulator === undefined) {
    console.log(
      `build: skipping the code cache, because there is no emulator for ${plan.arch}; install qemu-user-static`,
    )
  }
  const partial = join(plan.work, 'agent.partial')
  const config = join(plan.work, 'sea.json')
  const canCache = !isForeign || emulator !== undefined
  // Node runs with the flags of the finished executable, because V8 rejects a code cache that was
  // created with other flags. V8 exempts --predictable from that check, and without it each cache differs.
  const [command = node, ...prefix] = emulator === undefined ? [] : [...emulator, node]
  // The builder's variables, such as its terminal's, would change which functions the caches contain.
  const env = { PATH: process.env['PATH'] }
  const runNode = (...args: readonly string[]) =>
    must(command, [...prefix, '--predictable', ...nodeFlags, ...args], env, plan.work)
  const caches: Record<string, string> = {}
  for (const { name } of plan.built.programs) {
    const cache = join(plan.work, `${name}.cache`)
    caches[`${name}.cache`] = cache
    writeFileSync(cache, '')
  }
  if (canCache) await runNode(codeCache, ...plan.built.programs.map(({ path }) => path))
  const settings = {
    // The executable contains this path.
    main: basename(plan.built.main),
    output: partial,
    executable: node,
    disableExperimentalSEAWarning: true,
    useCodeCache: canCache,
    // The "--" passes all later arguments to the agent, even those that look like Node flags
    // (--env-file).
    execArgv: [...nodeFlags, '--'],
    execArgvExtension: 'none',
    assets: { ...plan.built.assets, ...caches },
  }
  writeFileSync(config, JSON.stringify(settings))
  await (isForeign && emulator === undefined
    ? must(process.execPath, [...nodeFlags, '--build-sea', config], env, plan.work)
    : runNode('--build-sea', config))
  const elf = trimIcu(readFileSync(partial))
  keepWrites(elf)
  sealExecutable(elf)
  writeFileSync(partial, elf)
  rmSync(plan.output, { force: true })
  // The file is copied instead of renamed, to reduce the agent's resident memory. The page cache
  // keeps the file that this script has just written in large chunks. If a process touches one byte
  // of such a chunk, the whole chunk counts as resident memory of that process.
  await must('cp', [partial, plan.output])
}

/**
 * Returns the command line that runs programs of `arch` on this machine, or undefined if no
 * emulator is installed.
 */
export async function emulatorOf(arch: Architecture): Promise<string[] | undefined> {
  const machine = arch === 'arm64' ? 'aarch64' : 'x86_64'
  const program = `qemu-${machine}-static`
  const libraries = `/usr/${machine}-linux-gnu`
  return (await isInstalled(program)) ? [program, '-L', libraries] : undefined
}

function report(output: string, ms: number): void {
  const bytes = statSync(output).size
  const megabytes = (bytes / 1e6).toFixed(1)
  console.log(`build: ${output}, ${megabytes} MB, in ${(ms / 1000).toFixed(1)} s`)
  if (bytes > bytesMax) {
    throw new Error(
      `build: the executable is ${megabytes} MB, which exceeds the limit of ${bytesMax / 1e6} MB`,
    )
  }
}

if (import.meta.main) {
  const { values } = parseArgs({
    options: {
      arch: { type: 'string', default: process.arch },
      archive: { type: 'boolean', default: false },
    },
  })
  const arch = architectures.find((known) => known === values.arch)
  if (arch === undefined) {
    throw new Error(`build: ARCH=${values.arch} is not one of ${architectures.join(', ')}`)
  }
  await build(arch, values.archive)
}
