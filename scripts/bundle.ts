// Bundles the agent's code: four files of JavaScript, one for each worker thread, and pages.
//
//   agent/executable.ts        -> executable.cjs   finds and starts the others
//   agent/main.ts              -> main.cjs         chooses one of these two
//   agent/run-command.ts       -> agent.cjs        the commands
//   agent/daemon/run-daemon.ts -> daemon.cjs.zst   the rest, compressed
//   agent/ui/page.{html,css,ts} -> the same, .gz   for browsers: minified, and sent as they are stored
//   LICENSE                    with those of all that is inside (licenses.ts)
//
// `await import()` stays lazy: esbuild wraps such modules in functions that run when asked for, so
// that `agent version` does not pay for what other commands need.

import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { constants, gzipSync, zstdCompressSync } from 'node:zlib'
import { buildSync } from 'esbuild'
import { licenseFile, licenseText } from './licenses.ts'
import { must } from './node-binary.ts'

const root = join(import.meta.dirname, '..')
const zstdParams = { [constants.ZSTD_c_compressionLevel]: 19 }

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
  const bundleTo = (source: string, name: string, wrap?: Wrap): string => {
    const inputs = bundleOne({ source, output: join(work, name), define, wrap })
    for (const input of inputs) packages.add(packageOf(input))
    return join(work, name)
  }
  const assets: Record<string, string> = {}
  for (const source of sourcesEndingIn('.worker.ts')) {
    assets[source] = bundleTo(source, source.replaceAll('/', '-').replace(/\.ts$/, '.cjs'))
  }
  for (const [source, bytes] of sourcesEndingIn('.html').flatMap(bundlePage)) {
    const output = join(work, `${source.replaceAll('/', '-')}.gz`)
    writeFileSync(output, gzipSync(bytes, { level: constants.Z_BEST_COMPRESSION }))
    assets[`${source}.gz`] = output
  }
  const entry = bundleTo('agent/main.ts', 'main.cjs', programWrap)
  const agent = bundleTo('agent/run-command.ts', 'agent.cjs', programWrap)
  const daemon = bundleTo('agent/daemon/run-daemon.ts', 'daemon.cjs', programWrap)
  const packedDaemon = `${daemon}.zst`
  writeFileSync(packedDaemon, zstdCompressSync(readFileSync(daemon), { params: zstdParams }))
  const main = bundleTo('agent/executable.ts', 'executable.cjs')
  packages.delete('')
  writeFileSync(join(work, licenseFile), licenseText([...packages].sort()))
  assets[licenseFile] = join(work, licenseFile)
  return {
    main,
    programs: [
      { name: 'main', path: entry, hasCache: false },
      { name: 'agent', path: agent, hasCache: true },
      { name: 'daemon', path: daemon, hasCache: false },
    ],
    assets: { ...assets, 'main.cjs': entry, 'agent.cjs': agent, 'daemon.cjs.zst': packedDaemon },
  }
}

/** A page with the style and the script that lie beside it, each by the path of its source. */
export function bundlePage(html: string): (readonly [source: string, bytes: Uint8Array])[] {
  const minified = (source: string): readonly [string, Uint8Array] => {
    const { outputFiles } = buildSync({
      ...{ absWorkingDir: root, entryPoints: [source], write: false },
      ...{ bundle: true, minify: true, format: 'esm', platform: 'browser', charset: 'ascii' },
      ...{ target: 'es2022', legalComments: 'none', logLevel: 'warning' },
    })
    return [source, Buffer.concat(outputFiles.map(({ contents }) => contents))]
  }
  const beside = ['.css', '.ts'].map((ending) => minified(html.replace(/\.html$/, ending)))
  return [[html, readFileSync(join(root, html))], ...beside]
}

interface Wrap {
  readonly banner: string
  readonly footer: string
}

/** The package of a source file, wherever node_modules lies; '' for our own. */
function packageOf(path: string): string {
  return /.*\bnode_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1] ?? ''
}

/** The function that agent/executable.ts calls. */
const programWrap: Wrap = { banner: '(function (exports, require, module) {', footer: '})' }

/** Returns the files that went into it. */
function bundleOne(plan: {
  readonly source: string
  readonly output: string
  readonly define: Record<string, string>
  readonly wrap: Wrap | undefined
}): readonly string[] {
  const { define, wrap } = plan
  const { metafile } = buildSync({
    metafile: true,
    absWorkingDir: root,
    entryPoints: [plan.source],
    outfile: plan.output,
    ...(wrap === undefined ? {} : { banner: { js: wrap.banner }, footer: { js: wrap.footer } }),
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
    define,
    external: [
      'msgpackr-extract', // A native helper of msgpackr, which does without.
      // Programs of their own: agent/executable.ts loads them.
      ...['*/run-daemon.ts', '*/run-command.ts'],
    ],
    // In the executable there is no folder of sources to ask for; net/base/assets.ts knows.
    logOverride: { 'empty-import-meta': 'silent' },
    logLevel: 'warning',
  })
  return Object.keys(metafile.inputs)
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
