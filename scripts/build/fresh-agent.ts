// Provides an up-to-date agent executable, and rebuilds it when a source file is newer.

import { existsSync, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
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

function newestSourceMs(): number {
  const times = sources.flatMap((source) => {
    const path = join(root, source)
    const inside = statSync(path).isDirectory()
      ? readdirSync(path, { recursive: true, encoding: 'utf8' })
      : []
    return [path, ...inside.map((name) => join(path, name))].map((each) => statSync(each).mtimeMs)
  })
  return Math.max(...times)
}
