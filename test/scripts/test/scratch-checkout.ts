// Provides a checkout with the real test runner and a few small test files.

import { cpSync, mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Test } from 'tap'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { scratchDirectory } from '../../support/scratch.ts'

export interface Ended extends ProcessResult {
  /** How often each file has been started so far, in the order of `addTest` and `addProgram`. */
  readonly starts: readonly number[]
  readonly lastLine: string | undefined
}

const root = join(import.meta.dirname, '../../..')
const linked = ['core/base', 'scripts/build', 'scripts/lab', 'scripts/process.ts', 'package.json']

export function write(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, text, { mode: 0o755 })
}

export function openCheckout(t: Test) {
  const [directory, logs] = [scratchDirectory(t), scratchDirectory(t)]
  const link = (path: string): void => {
    mkdirSync(dirname(join(directory, path)), { recursive: true })
    symlinkSync(join(root, path), join(directory, path))
  }
  cpSync(join(root, 'scripts/test'), join(directory, 'scripts/test'), { recursive: true })
  for (const path of linked) link(path)
  // The checkout has its own passes, and shares only the compiled code.
  const packages = readdirSync(join(root, 'node_modules')).filter((name) => name !== '.cache')
  mkdirSync(join(root, 'node_modules/.cache/skep/compile'), { recursive: true })
  for (const name of [...packages, '.cache/skep/compile']) link(`node_modules/${name}`)
  const startLogs: string[] = []

  /** In the body, `isFirst` is true when the file runs for the first time. */
  function addProgram(file: string, body: string): void {
    const log = join(logs, String(startLogs.length))
    startLogs.push(log)
    write(log, '')
    write(
      join(directory, file),
      `import { appendFileSync, readFileSync } from 'node:fs'
       const isFirst = readFileSync('${log}', 'utf8') === ''
       appendFileSync('${log}', '.')
       ${body}`,
    )
  }

  return {
    directory,
    addProgram,
    addTest: (file: string, body: string) => addProgram(file, `import t from 'tap'\n${body}`),
    write: (file: string, text: string) => write(join(directory, file), text),
    async run(words: readonly string[], settings: Record<string, string> = {}): Promise<Ended> {
      const env = { PATH: process.env['PATH'], ...settings }
      const ended = await run(process.execPath, words, { cwd: directory, env, timeoutMs: 240_000 })
      const starts = startLogs.map((log) => readFileSync(log).length)
      return { ...ended, starts, lastLine: ended.stdout.trimEnd().split('\n').at(-1) }
    },
  }
}
