// Bundles the agent's code into one JavaScript file for each program and worker thread, and packs the web pages.
//
//   agent/executable.ts         -> executable.cjs   loads the other programs
//   agent/main.ts               -> main.cjs         chooses between the commands and the daemon
//   agent/run-command.ts        -> commands.cjs     every command except `agent daemon`
//   agent/daemon/run-daemon.ts  -> daemon.cjs.zst   the daemon, compressed
//                                  *.cjs.zst        the chunks that the daemon loads when it needs them (chunks.ts)
//   agent/base/path-operations.ts -> paths.cjs.zst  the child process that accesses users' paths
//   agent/traffic/process/run-traffic.ts -> traffic.cjs.zst  the traffic process
//   agent/web-ui/browser/page.{html,css,ts} -> the same, .gz    minified, and sent to browsers as they are stored
//   agent/npm/agent-client.mjs  -> agent-client.mjs the client, which is not part of the executable (client.ts)
//   LICENSE                     includes the licences of all bundled packages (licenses.ts)
//   stamp                       identifies the executable for an upgrade (agent/upgrade/files/stamp.ts)
//
// `await import()` stays lazy, because esbuild wraps such modules in functions that run on first use. A command
// therefore does not initialize the modules of other commands.

import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { basename, join, relative } from 'node:path'
import { constants, gzipSync, zstdCompressSync } from 'node:zlib'
import { type BuildOptions, build, buildSync, type Plugin } from 'esbuild'
import { stateLevel } from '../../agent/base/version.ts'
import { encodeStamp } from '../../agent/upgrade/files/stamp.ts'
import { scriptOfChunk } from './chunks.ts'
import { bundleClient } from './client.ts'
import { checkIcuUse } from './icu-use.ts'
import { licenseFile, licenseText } from './licenses.ts'
import { must } from './node-binary.ts'

const root = join(import.meta.dirname, '../..')
const zstdParams = { [constants.ZSTD_c_compressionLevel]: 19 }

export interface Bundle {
  readonly main: string
  /** The text of the client. */
  readonly client: string
  readonly programs: readonly Program[]
  readonly assets: Readonly<Record<string, string>>
  /** The names of the bundled npm packages. */
  readonly packages: readonly string[]
}

/**
 * A program that gets a V8 code cache. The daemon has none, because its cache would take 0.6 MB and
 * save only about 20 ms.
 */
export interface Program {
  readonly name: string
  readonly path: string
}

export async function bundle(work: string): Promise<Bundle> {
  const [version, commit, commitMs] = [packageVersion(), await gitCommit(), await commitTimeMs()]
  const define = {
    SKEP_VERSION: JSON.stringify(version),
    SKEP_COMMIT: JSON.stringify(commit),
    SKEP_COMMIT_MS: JSON.stringify(commitMs),
    // This definition makes undici omit its second, experimental parser.
    esbuildDetection: JSON.stringify('bundled'),
  }
  const packages = new Set<string>()
  const options = { ...buildOptions, define }
  const bundleTo = async (name: string, own: BuildOptions): Promise<string> => {
    const outfile = join(work, name)
    const { metafile } = await build({ ...options, ...own, outfile, metafile: true })
    for (const input of Object.keys(metafile.inputs)) packages.add(packageOf(input))
    checkIcuUse(name, readFileSync(outfile, 'utf8'))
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
    programs.push({ name, path })
  }
  const external = [
    '*/run-daemon.ts',
    '*/run-command.ts',
    '*/path-operations.ts',
    '*/run-traffic.ts',
  ]
  await addProgram('main', { entryPoints: ['agent/main.ts'], external })
  // Short identifiers load faster. The daemon keeps its names, so that stack traces in its log are readable.
  await addProgram('commands', { entryPoints: ['agent/run-command.ts'], minifyIdentifiers: true })
  for (const [name, source] of [
    ['paths.cjs.zst', 'agent/base/path-operations.ts'],
    ['traffic.cjs.zst', 'agent/traffic/process/run-traffic.ts'],
  ] as const) {
    const file = await bundleTo(name, { entryPoints: [source], ...programWrap })
    writeFileSync(file, zstdCompressSync(readFileSync(file), { params: zstdParams }))
    assets[name] = file
  }
  const daemon = await bundleDaemon(work, options)
  for (const input of daemon.inputs) packages.add(packageOf(input))
  const main = await bundleTo('executable.cjs', { entryPoints: ['agent/executable.ts'] })
  packages.delete('')
  const names = [...packages].sort()
  writeFileSync(join(work, licenseFile), licenseText(names))
  assets[licenseFile] = join(work, licenseFile)
  const shared = Object.entries(assets).filter(
    ([name]) => name.endsWith('.gz') || name === licenseFile,
  )
  const client = await bundleClient(options, Object.fromEntries(shared))
  const stamp = join(work, 'stamp')
  writeFileSync(
    stamp,
    encodeStamp({ version, commit, commitSeconds: commitMs / 1_000, stateLevel }),
  )
  return { main, client, programs, assets: { ...assets, ...daemon.assets, stamp }, packages: names }
}

/**
 * Bundles the daemon as compressed chunks, and returns them with the paths of their sources. V8
 * keeps the whole text of a script in memory and creates all its top-level functions, so code behind
 * `import()` costs no memory only if it is in a separate script.
 */
async function bundleDaemon(
  work: string,
  options: BuildOptions,
): Promise<{ readonly assets: Bundle['assets']; readonly inputs: readonly string[] }> {
  const { metafile, outputFiles } = await build({
    ...options,
    entryPoints: { daemon: 'agent/daemon/run-daemon.ts' },
    format: 'esm',
    splitting: true,
    plugins: [withoutHttp2Client],
    supported: { ...options.supported, 'import-meta': false },
    outdir: work,
    outExtension: { '.js': '.cjs' },
    metafile: true,
    write: false,
  })
  const inputs = Object.keys(metafile.inputs)
  for (const input of inputs.filter((path) => packageOf(path) === '')) {
    if (/^export (let|var) /m.test(readFileSync(join(root, input), 'utf8'))) {
      throw new Error(
        `build: ${input} exports a variable, whose changes other chunks would not see`,
      )
    }
  }
  const assets: Record<string, string> = {}
  for (const { path, text } of outputFiles) {
    const name = basename(path)
    checkIcuUse(name, text)
    const imports = metafile.outputs[relative(root, path)]?.imports ?? []
    const importCount = imports.filter(({ kind }) => kind === 'import-statement').length
    const script = scriptOfChunk(name, text, importCount)
    writeFileSync(`${path}.zst`, zstdCompressSync(script, { params: zstdParams }))
    assets[`${name}.zst`] = `${path}.zst`
  }
  return { assets, inputs }
}

/** Returns a page and its minified style sheet and script, each with the path of its source. */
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

/** Returns the npm package that a source file belongs to, or '' for a file of this project. */
function packageOf(path: string): string {
  return /.*\bnode_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1] ?? ''
}

/**
 * Omits undici's HTTP/2 client, which would load node:http2 and node:tls. The agent uses undici only
 * for Docker's Unix socket, where it speaks HTTP/1.1.
 */
const withoutHttp2Client: Plugin = {
  name: 'without-http2-client',
  setup: ({ onLoad }) =>
    onLoad({ filter: /\/undici\/.*\/client-h2\.js$/ }, () => ({ contents: '' })),
}

/** Wraps a program in the function that agent/executable.ts calls. */
const programWrap = {
  banner: { js: '(function (exports, require, module) {' },
  footer: { js: '})' },
}

export const buildOptions: BuildOptions = {
  absWorkingDir: root,
  bundle: true,
  platform: 'node',
  format: 'cjs',
  target: `node${process.versions.node}`,
  minifySyntax: true,
  minifyWhitespace: true,
  charset: 'ascii',
  // A single executable with a code cache cannot use import(), even for built-in modules.
  supported: { 'dynamic-import': false },
  legalComments: 'none',
  external: [
    'msgpackr-extract', // This native add-on of msgpackr is optional.
    '*/run-daemon.ts', // The daemon is a separate program, which agent/executable.ts loads.
  ],
  // The warning about an empty import.meta is harmless. The executable has no source directory, so
  // net/base/assets.ts does not use import.meta when it runs in the executable.
  logOverride: { 'empty-import-meta': 'silent' },
  logLevel: 'warning',
}

function sourcesEndingIn(suffix: string): string[] {
  return ['net', 'agent'].flatMap((top) =>
    readdirSync(join(root, top), { recursive: true, encoding: 'utf8' })
      .filter((path) => path.endsWith(suffix))
      .sort()
      .map((path) => join(top, path)),
  )
}

function packageVersion(): string {
  const read = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as { version: string }
  return read.version
}

/** Returns the commit that is being built, or "unknown" outside a git checkout. */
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

/**
 * Returns the time of the commit, or 0 if it is unknown. A commit that is dated in the future is
 * ignored, because the agent would report every correct clock as wrong.
 */
export async function commitTimeMs(): Promise<number> {
  const git = ['-C', root, '-c', `safe.directory=${root}`]
  const seconds = await must('git', [...git, 'log', '-1', '--format=%ct']).catch(() => '0')
  const timeMs = Number(seconds) * 1_000
  return timeMs <= Date.now() ? timeMs : 0
}
