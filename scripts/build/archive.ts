// Builds dist/agent.tar.zst, a self-contained agent for machines that lack the required shared
// libraries or use a different C library. When the archive is unpacked at the root of a Linux
// machine, the agent needs only the kernel:
//
//   opt/skep/agent      dist/agent, edited to look for its loader and libraries in /opt/skep
//   opt/skep/ld.so      the dynamic loader of the build machine
//   opt/skep/lib*.so.N  the shared libraries of the build machine
//   opt/skep/LICENSE    the licences of all these files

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
import { sealExecutable } from '../../agent/upgrade/files/stamp.ts'
import { run } from '../process.ts'
import { commitTimeMs } from './bundle.ts'
import { Image, segmentTypes, tags } from './elf.ts'
import { licenseFile, part } from './licenses.ts'
import { must } from './node-binary.ts'

const home = '/opt/skep'
const loader = `${home}/ld.so`
// This compression level takes 5 s of CPU time, and its output is 10% smaller than that of the
// fastest level. Saving another 5% would take a minute.
const level = 9
const threads = 2

export interface DebianPackage {
  readonly name: string
  readonly version: string
  readonly architecture: string
  /** The source package and its version, as `apt-get source` takes them. */
  readonly source: string
  readonly distribution: string
}

/**
 * Packs the executable with its libraries, and returns the packages of those libraries. For a foreign architecture, `emulator` is the command
 * line that runs the executable on this machine. The last argument of that command line is the
 * library directory of the foreign architecture.
 */
export async function packArchive(plan: {
  readonly agentPath: string
  readonly output: string
  readonly work: string
  readonly emulator: readonly string[]
  /** The licence text of the executable. */
  readonly license: string
}): Promise<readonly DebianPackage[]> {
  const { agentPath, output, work, emulator, license } = plan
  const directory = join(work, 'archive', home)
  mkdirSync(directory, { recursive: true })
  const elf = readFileSync(agentPath)
  const libraries = await librariesOf(agentPath, emulator)
  setLoaderPaths(elf)
  sealExecutable(elf)
  writeFileSync(join(directory, 'agent'), elf, { mode: 0o755 })
  for (const { name, path } of libraries) copyFileSync(path, join(directory, name))
  const packages = await packagesOf(libraries.map(({ path }) => path))
  writeFileSync(join(directory, licenseFile), [license, ...packages.map(noticeOf)].join('\n\n'))
  const tar = join(work, 'agent.tar')
  const time = `--mtime=@${(await commitTimeMs()) / 1_000}`
  const fixed = ['--owner=root:0', '--group=root:0', '--sort=name', '--mode=u=rwX,go=rX', time]
  await must('tar', [...fixed, '-cf', tar, '-C', join(work, 'archive'), home.slice(1)])
  const params = {
    [constants.ZSTD_c_compressionLevel]: level,
    [constants.ZSTD_c_nbWorkers]: threads,
  }
  // The file is compressed in one call instead of as a stream, because the zstd stream of this Node
  // version cannot use multiple threads.
  writeFileSync(output, zstdCompressSync(readFileSync(tar), { params }))
  const megabytes = (statSync(output).size / 1e6).toFixed(1)
  console.log(`build: ${output}, ${megabytes} MB, with ${libraries.length} libraries`)
  return packages
}

/**
 * Returns the paths of the dynamic loader and of every shared library that the executable needs.
 */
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

async function packagesOf(libraries: readonly string[]): Promise<readonly DebianPackage[]> {
  const names = [...new Set(await Promise.all(libraries.map(packageOf)))].sort()
  const format = ['Package', 'Version', 'Architecture', 'source:Package', 'source:Version']
    .map((field) => `\${${field}}`)
    .join(' ')
  const rows = await must('dpkg-query', ['--show', `--showformat=${format}\n`, ...names])
  const distribution = /^ID=(\w+)/m.exec(readFileSync('/etc/os-release', 'utf8'))?.[1] ?? 'debian'
  return rows
    .trim()
    .split('\n')
    .map((row) => {
      const [name = '', version = '', architecture = '', ...source] = row.split(' ')
      return { name, version, architecture, source: source.join('='), distribution }
    })
}

/** The licences of glibc and libstdc++ entitle the recipient to their source. */
function noticeOf({ name, version, source, distribution }: DebianPackage): string {
  const origin = `These libraries are unmodified files of the distribution ${distribution}, on which this command downloads their source:\n  apt-get source ${source}`
  const copyright = readFileSync(`/usr/share/doc/${name}/copyright`, 'utf8')
  return part(`${name} ${version}`, `${origin}\n\n${copyright}`)
}

/**
 * Returns the Debian package that contains a library. dpkg knows a file by its packaged path, which
 * may be in /lib even though /lib is now a link to /usr/lib.
 */
async function packageOf(library: string): Promise<string> {
  const real = realpathSync(library)
  for (const path of [real, real.replace(/^\/usr/, ''), library]) {
    const { code, stdout } = await run('dpkg', ['-S', path], { timeoutMs: 60_000 })
    const name = /^(\S+): /.exec(stdout)?.[1]
    if (code === 0 && name !== undefined) return name
  }
  throw new Error(
    `build: ${library} does not belong to any Debian package, so its licence is unknown`,
  )
}

/**
 * Edits the executable so that it looks for its loader and libraries in `home`. Both paths are
 * written over the old interpreter path, and a DT_RUNPATH entry replaces the DT_DEBUG entry.
 */
function setLoaderPaths(elf: Buffer): void {
  const image = new Image(elf)
  const interpreter = image.segments.find((row) => row.type === segmentTypes.interpreter)
  const names = Buffer.from(`${loader}\0${home}\0`)
  if (interpreter === undefined || interpreter.size < names.length) {
    throw new Error(`build: the interpreter field of this Node binary is too short for ${loader}`)
  }
  elf.fill(0, interpreter.offset, interpreter.offset + interpreter.size)
  names.copy(elf, interpreter.offset)
  const homeAt = interpreter.address + loader.length + 1
  const rowAt = image.rowOf(tags.debug)
  elf.writeBigUInt64LE(BigInt(tags.runpath), rowAt)
  elf.writeBigInt64LE(BigInt(homeAt - image.valueOf(tags.strtab)), rowAt + 8)
}
