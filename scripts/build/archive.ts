// dist/agent.tar.zst: the agent for machines that lack what it is linked with, or have another C library
// altogether. Unpacked at the root of any Linux machine it needs nothing of it but the kernel:
//
//   opt/skep/agent      as dist/agent, but that it looks for its loader and libraries in /opt/skep
//   opt/skep/ld.so      the loader, and the libraries, of the machine that has built it
//   opt/skep/lib*.so.N
//   opt/skep/LICENSE    what all of these may be used for

import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { basename, join } from 'node:path'
import { constants, zstdCompressSync } from 'node:zlib'
import { run } from '../process.ts'
import { Image, segmentTypes, tags } from './elf.ts'
import { licenseFile, part } from './licenses.ts'
import { must } from './node-binary.ts'

const home = '/opt/skep'
const loader = `${home}/ld.so`
// A tenth smaller than the fastest, for 5 s of a processor; a twentieth more would take a minute.
const level = 9
const threads = 2

/**
 * Packs the executable. `emulator`: the words that run it here, if it is for another architecture, of
 * which the last is the folder of that one's libraries.
 */
export async function packArchive(plan: {
  readonly agentPath: string
  readonly output: string
  readonly work: string
  readonly emulator: readonly string[]
  /** The executable's own. */
  readonly license: string
}): Promise<void> {
  const { agentPath, output, work, emulator, license } = plan
  const directory = join(work, 'archive', home)
  mkdirSync(directory, { recursive: true })
  const elf = readFileSync(agentPath)
  const libraries = await librariesOf(agentPath, emulator)
  settle(elf)
  writeFileSync(join(directory, 'agent'), elf, { mode: 0o755 })
  for (const { name, path } of libraries) copyFileSync(path, join(directory, name))
  const licenses = await licensesOf(libraries.map(({ path }) => path))
  writeFileSync(join(directory, licenseFile), [license, ...licenses].join('\n\n'))
  const tar = join(work, 'agent.tar')
  const owner = ['--owner=root:0', '--group=root:0', '--sort=name']
  await must('tar', [...owner, '-cf', tar, '-C', join(work, 'archive'), home.slice(1)])
  const params = {
    [constants.ZSTD_c_compressionLevel]: level,
    [constants.ZSTD_c_nbWorkers]: threads,
  }
  // Whole: this Node's stream cannot do it with threads.
  writeFileSync(output, zstdCompressSync(readFileSync(tar), { params }))
  const megabytes = (statSync(output).size / 1e6).toFixed(1)
  console.log(`build: ${output}, ${megabytes} MB, with ${libraries.length} libraries`)
}

/** Where its loader finds each library that it wants, and the loader itself. */
async function librariesOf(
  agentPath: string,
  emulator: readonly string[],
): Promise<readonly { readonly name: string; readonly path: string }[]> {
  const [command = '', ...args] = [...emulator, agentPath]
  const env = { ...process.env, LD_TRACE_LOADED_OBJECTS: '1' }
  const prefix = emulator.at(-1) ?? ''
  const found = [...(await must(command, args, env)).matchAll(/^\s*(?:\S+ => )?(\/\S+) \(0x/gm)]
  const paths = found.map(([, path = '']) =>
    existsSync(join(prefix, path)) ? join(prefix, path) : path,
  )
  return paths.map((path) => {
    const name = basename(path)
    return { name: name.startsWith('ld-') ? basename(loader) : name, path }
  })
}

/** Of the Debian packages that the libraries come from. */
async function licensesOf(libraries: readonly string[]): Promise<readonly string[]> {
  const packages = new Set(await Promise.all(libraries.map(packageOf)))
  return [...packages].sort().map((name) => {
    return part(name, readFileSync(`/usr/share/doc/${name}/copyright`, 'utf8'))
  })
}

/** dpkg knows a file by the name that it was packed with: in /lib, where that is a link to /usr/lib by now. */
async function packageOf(library: string): Promise<string> {
  const real = realpathSync(library)
  for (const path of [real, real.replace(/^\/usr/, ''), library]) {
    const { code, stdout } = await run('dpkg', ['-S', path], { timeoutMs: 60_000 })
    const name = /^([^:\s]+)/.exec(stdout)?.[1]
    if (code === 0 && name !== undefined) return name
  }
  throw new Error(`build: no Debian package has ${library}, so nobody says what it may be used for`)
}

/**
 * Lets the executable look for its loader and its libraries in `home`. Both names take the place of the
 * loader's; the row that says where they are, that of debuggers.
 */
function settle(elf: Buffer): void {
  const image = new Image(elf)
  const interpreter = image.segments.find((row) => row.type === segmentTypes.interpreter)
  const names = Buffer.from(`${loader}\0${home}\0`)
  if (interpreter === undefined || interpreter.size < names.length) {
    throw new Error(`build: no room for the name ${loader} in this Node`)
  }
  elf.fill(0, interpreter.offset, interpreter.offset + interpreter.size)
  names.copy(elf, interpreter.offset)
  const homeAt = interpreter.address + loader.length + 1
  const rowAt = image.rowOf(tags.debug)
  elf.writeBigUInt64LE(BigInt(tags.runpath), rowAt)
  elf.writeBigInt64LE(BigInt(homeAt - image.valueOf(tags.strtab)), rowAt + 8)
}
