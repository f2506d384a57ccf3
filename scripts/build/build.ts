// Builds dist/agent: one executable with Node, our code and its assets inside.
//
//   the agent's code (bundle.ts) -------------------+
//   a code cache of its commands (code-cache.ts) ---+--node --build-sea--> dist/agent
//   node-linux-ARCH --strip-------------------------+
//
// For the other architecture the cache must be made by that architecture's Node: under qemu where it is
// there, else the executable goes without. With --archive it is packed together with its libraries, too
// (archive.ts).

import { mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { packArchive } from './archive.ts'
import { type Bundle, bundle } from './bundle.ts'
import { keepWrites } from './elf.ts'
import { licenseFile } from './licenses.ts'
import {
  type Architecture,
  architectures,
  isThere,
  must,
  nodeFlags,
  strippedNode,
} from './node-binary.ts'

const root = join(import.meta.dirname, '../..')
const dist = join(root, 'dist')
const codeCache = join(root, 'scripts/build/code-cache.ts')
const bytesMax = 125_000_000

async function archive(
  arch: Architecture,
  of: { readonly agentPath: string; readonly work: string; readonly license: string },
): Promise<void> {
  const emulator = arch === process.arch ? [] : await emulatorOf(arch)
  if (emulator === undefined) {
    console.log(`build: no archive, for no libraries of ${arch} are here (qemu-user-static)`)
    return
  }
  await packArchive({ ...of, output: `${of.agentPath}.tar.zst`, emulator })
}

async function build(arch: Architecture, hasArchive: boolean): Promise<void> {
  const started = performance.now()
  const name = arch === process.arch ? 'agent' : `agent-${arch}`
  const work = join(dist, `.${name}.${process.pid}`)
  mkdirSync(work, { recursive: true })
  try {
    const built = await bundle(work)
    const output = join(dist, name)
    await makeExecutable({ arch, built, work, output })
    report(output, performance.now() - started)
    const license = readFileSync(built.assets[licenseFile] ?? '', 'utf8')
    writeFileSync(join(dist, licenseFile), license)
    if (hasArchive) {
      await archive(arch, { agentPath: output, work, license })
    }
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
    console.log(`build: no emulator for ${plan.arch} here (qemu-user-static): without code cache`)
  }
  const partial = join(plan.work, 'agent.partial')
  const config = join(plan.work, 'sea.json')
  const canCache = !isForeign || emulator !== undefined
  // With the flags of the finished executable: V8 refuses a code cache made under other ones.
  const [command = node, ...prefix] = emulator === undefined ? [] : [...emulator, node]
  const runNode = (...args: readonly string[]) => must(command, [...prefix, ...nodeFlags, ...args])
  const caches: Record<string, string> = {}
  for (const { name } of plan.built.programs) {
    const cache = join(plan.work, `${name}.cache`)
    caches[`${name}.cache`] = cache
    writeFileSync(cache, '')
  }
  const cached = plan.built.programs.filter(({ hasCache }) => hasCache)
  if (canCache) await runNode(codeCache, ...cached.map(({ path }) => path))
  const settings = {
    main: plan.built.main,
    output: partial,
    executable: node,
    disableExperimentalSEAWarning: true,
    useCodeCache: canCache,
    // What follows is the agent's, also what looks like a flag of Node's (--env-file).
    execArgv: [...nodeFlags, '--'],
    execArgvExtension: 'none',
    assets: { ...plan.built.assets, ...caches },
  }
  writeFileSync(config, JSON.stringify(settings))
  await (isForeign && emulator === undefined
    ? must(process.execPath, [...nodeFlags, '--build-sea', config])
    : runNode('--build-sea', config))
  const elf = readFileSync(partial)
  keepWrites(elf)
  writeFileSync(partial, elf)
  rmSync(plan.output, { force: true })
  // A copy, not a rename: the page cache keeps a file just written in large pieces, each of which
  // would count as resident memory of every process that touches a byte of it.
  await must('cp', [partial, plan.output])
}

/** The command line that runs programs of `arch` here, if there is one. */
export async function emulatorOf(arch: Architecture): Promise<string[] | undefined> {
  const machine = arch === 'arm64' ? 'aarch64' : 'x86_64'
  const program = `qemu-${machine}-static`
  const libraries = `/usr/${machine}-linux-gnu`
  return (await isThere(program)) ? [program, '-L', libraries] : undefined
}

function report(output: string, ms: number): void {
  const bytes = statSync(output).size
  const megabytes = (bytes / 1e6).toFixed(1)
  console.log(`build: ${output}, ${megabytes} MB, in ${(ms / 1000).toFixed(1)} s`)
  if (bytes > bytesMax) {
    throw new Error(`build: ${megabytes} MB is over the ${bytesMax / 1e6} MB that we allow`)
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
