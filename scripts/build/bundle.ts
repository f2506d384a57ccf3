// Bundles the agent's code: files of JavaScript for its programs, one for each worker thread, and pages.
//
//   agent/executable.ts        -> executable.cjs   finds and starts the others
//   agent/main.ts              -> main.cjs         chooses one of these two
//   agent/run-command.ts       -> agent.cjs, ...   the quick commands, in parts (split-program.ts)
//                              -> commands.cjs     the other commands
//   agent/daemon/run-daemon.ts -> daemon.cjs.zst   the rest, compressed
//   agent/ui/page.{html,css,ts} -> the same, .gz   for browsers: minified, and sent as they are stored
//   LICENSE                    with those of all that is inside (licenses.ts)
//
// `await import()` stays lazy: esbuild wraps such modules in functions that run when asked for, so
// that `agent version` does not pay for what other commands need.

import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { constants, gzipSync, zstdCompressSync } from 'node:zlib'
import { type BuildOptions, build, buildSync } from 'esbuild'
import { licenseFile, licenseText } from './licenses.ts'
import { must } from './node-binary.ts'
import { splitProgram } from './split-program.ts'

const root = join(import.meta.dirname, '../..')
const zstdParams = { [constants.ZSTD_c_compressionLevel]: 19 }

/** What is typed most often, and answered at once: nothing but the start is waited for. All run the first part. */
const quickCommands = {
  agent: [
    'agent/run-command.ts',
    'agent/cli/nodes/node-commands.ts',
    'agent/cli/nodes/node-list.ts',
  ],
  services: ['agent/cli/services/service-commands.ts', 'agent/cli/services/service-list.ts'],
  version: ['agent/cli/system/version.ts'],
  plain: ['agent/local/local-commands.ts', 'agent/cli/plain-commands.ts'],
} as const

export interface Bundle {
  readonly main: string
  readonly programs: readonly Program[]
  readonly assets: Readonly<Record<string, string>>
}

/** A program of agent/executable.ts. */
export interface Program {
  readonly name: string
  readonly path: string
  /** People wait for its start. A cache of the daemon would be 0.6 MB that save it some 20 ms. */
  readonly hasCache: boolean
}

export async function bundle(work: string): Promise<Bundle> {
  const define = {
    SKEP_VERSION: JSON.stringify(packageVersion()),
    SKEP_COMMIT: JSON.stringify(await gitCommit()),
    // What undici looks for in a bundle of itself: it then leaves out a second parser, which is on trial.
    esbuildDetection: JSON.stringify('bundled'),
  }
  const packages = new Set<string>()
  const options = { ...buildOptions, define }
  const bundleTo = async (name: string, own: BuildOptions): Promise<string> => {
    const outfile = join(work, name)
    const { metafile } = await build({ ...options, ...own, outfile, metafile: true })
    for (const input of Object.keys(metafile.inputs)) packages.add(packageOf(input))
    return outfile
  }
  const assets: Record<string, string> = {}
  for (const source of sourcesEndingIn('.worker.ts')) {
    const name = source.replaceAll('/', '-').replace(/\.ts$/, '.cjs')
    assets[source] = await bundleTo(name, { entryPoints: [source] })
  }
  for (const [source, bytes] of sourcesEndingIn('.html').flatMap(bundlePage)) {
    const output = join(work, `${source.replaceAll('/', '-')}.gz`)
    writeFileSync(output, gzipSync(bytes, { level: constants.Z_BEST_COMPRESSION }))
    assets[`${source}.gz`] = output
  }
  const programs: Program[] = []
  const addProgram = async (name: string, own: BuildOptions): Promise<void> => {
    const path = await bundleTo(`${name}.cjs`, { ...own, ...programWrap })
    assets[`${name}.cjs`] = path
    programs.push({ name, path, hasCache: true })
  }
  const external = ['*/run-daemon.ts', '*/run-command.ts']
  await addProgram('main', { entryPoints: ['agent/main.ts'], external })
  const split = { root, entry: 'agent/run-command.ts', parts: quickCommands, restName: 'commands' }
  for (const [name, own] of await splitProgram(split, options)) {
    // Short names load sooner. The daemon keeps its own, for the stack in a log of a machine that is far away.
    await addProgram(name, { ...own, minifyIdentifiers: true })
  }
  const daemon = await bundleTo('daemon.cjs', {
    entryPoints: ['agent/daemon/run-daemon.ts'],
    ...programWrap,
  })
  const packedDaemon = `${daemon}.zst`
  writeFileSync(packedDaemon, zstdCompressSync(readFileSync(daemon), { params: zstdParams }))
  const main = await bundleTo('executable.cjs', { entryPoints: ['agent/executable.ts'] })
  packages.delete('')
  writeFileSync(join(work, licenseFile), licenseText([...packages].sort()))
  assets[licenseFile] = join(work, licenseFile)
  return {
    main,
    programs: [...programs, { name: 'daemon', path: daemon, hasCache: false }],
    assets: { ...assets, 'daemon.cjs.zst': packedDaemon },
  }
}

/** A page with the style and the script that lie beside it, each by the path of its source. */
export function bundlePage(html: string): (readonly [source: string, bytes: Uint8Array])[] {
  const minified = (source: string): readonly [string, Uint8Array] => {
    const { outputFiles } = buildSync({
      absWorkingDir: root,
      entryPoints: [source],
      write: false,
      bundle: true,
      minify: true,
      format: 'esm',
      platform: 'browser',
      charset: 'ascii',
      target: 'es2022',
      legalComments: 'none',
      logLevel: 'warning',
    })
    return [source, Buffer.concat(outputFiles.map(({ contents }) => contents))]
  }
  const beside = ['.css', '.ts'].map((ending) => minified(html.replace(/\.html$/, ending)))
  return [[html, readFileSync(join(root, html))], ...beside]
}

/** The package of a source file, wherever node_modules lies; '' for our own. */
function packageOf(path: string): string {
  return /.*\bnode_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1] ?? ''
}

/** The function that agent/executable.ts calls. */
const programWrap = {
  banner: { js: '(function (exports, require, module) {' },
  footer: { js: '})' },
}

const buildOptions: BuildOptions = {
  absWorkingDir: root,
  bundle: true,
  platform: 'node',
  format: 'cjs',
  target: `node${process.versions.node}`,
  minifySyntax: true,
  minifyWhitespace: true,
  charset: 'ascii',
  // The code cache of a single executable forbids import(); of Node's own modules too.
  supported: { 'dynamic-import': false },
  legalComments: 'none',
  external: [
    'msgpackr-extract', // A native helper of msgpackr, which does without.
    '*/run-daemon.ts', // A program of its own: agent/executable.ts loads it.
  ],
  // In the executable there is no folder of sources to ask for; net/base/assets.ts knows.
  logOverride: { 'empty-import-meta': 'silent' },
  logLevel: 'warning',
}

function sourcesEndingIn(suffix: string): string[] {
  return ['net', 'agent'].flatMap((top) =>
    readdirSync(join(root, top), { recursive: true, encoding: 'utf8' })
      .filter((path) => path.endsWith(suffix))
      .map((path) => join(top, path)),
  )
}

function packageVersion(): string {
  const read = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as { version: string }
  return read.version
}

/** The commit that is built, or "unknown" in a folder that is no git checkout. */
async function gitCommit(): Promise<string> {
  const git = ['-C', root, '-c', `safe.directory=${root}`]
  try {
    const commit = (await must('git', [...git, 'rev-parse', '--short=12', 'HEAD'])).trim()
    const changes = await must('git', [...git, 'status', '--porcelain', '--untracked-files=no'])
    return changes === '' ? commit : `${commit}-dirty`
  } catch {
    return 'unknown'
  }
}
