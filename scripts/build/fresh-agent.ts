// Provides an up-to-date agent executable, and rebuilds it when a source file is newer.

import { hash } from 'node:crypto'
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { run } from '../process.ts'

const root = join(import.meta.dirname, '../..')
const sources = ['core', 'net', 'agent', 'package-lock.json', 'scripts/build']
const timeoutMs = 15 * 60_000

/**
 * Returns the path of the executable in dist, after building it if necessary. Throws if the build
 * fails.
 */
export async function freshAgent(arch: string = process.arch): Promise<string> {
  const path = join(root, arch === process.arch ? 'dist/agent' : `dist/agent-${arch}`)
  if (existsSync(path) && statSync(path).mtimeMs > newestSourceMs()) return path
  const build = ['--disable-warning=ExperimentalWarning', 'scripts/build/build.ts', '--arch', arch]
  const ended = await run(process.execPath, build, { timeoutMs, cwd: root, echo: true })
  if (ended.code !== 0) throw new Error(`make build exited with ${ended.code ?? ended.signal}`)
  return path
}

/** Records that the build has made this executable from the checkout. */
export function noteOwnBuild(path: string): void {
  writeFileSync(digestPathOf(path), hash('sha256', readFileSync(path)))
}

/** Returns the digest of an executable, unless it is the unchanged and current result of the build. */
export function foreignDigest(path: string): string | undefined {
  const [digest, record] = [hash('sha256', readFileSync(path)), digestPathOf(path)]
  const isCurrent = existsSync(record) && statSync(record).mtimeMs > newestSourceMs()
  return isCurrent && readFileSync(record, 'utf8') === digest ? undefined : digest
}

function digestPathOf(path: string): string {
  return join(root, 'dist', `.${basename(path)}.sha256`)
}

function newestSourceMs(): number {
  const times = sources.flatMap((source) => {
    const path = join(root, source)
    const inside = statSync(path).isDirectory()
      ? readdirSync(path, { recursive: true, encoding: 'utf8' })
      : []
    return [path, ...inside.map((name) => join(path, name))].map((each) => statSync(each).ctimeMs)
  })
  return Math.max(...times)
}
