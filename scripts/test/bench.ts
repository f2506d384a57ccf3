// Runs the benchmarks in test/bench one at a time, so that they do not disturb each other, and
// prints their output: `node scripts/test/bench.ts [FILE...]`. They measure dist/agent, which is
// rebuilt first if a source file is newer. Results that exceed their budget are listed again at the
// end, but do not fail the run, because a busy machine slows everything down. The run fails only if
// a benchmark exits with an error.

import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { overBudget } from '../../test/bench/support/measurements.ts'
import { freshAgent } from '../build/fresh-agent.ts'
import { engineNeeds, installMissing } from '../lab/packages.ts'
import { run, stopGroupsOnSignal } from '../process.ts'

const root = join(import.meta.dirname, '../..')
const directory = 'test/bench'
const timeoutMs = 60 * 60_000
/** The programs beside which the copies and backups of volumes are measured. */
const rivals = ['rsync', 'restic'].map((program) => ({ program, debianPackage: program }))

function benchFiles(): string[] {
  if (!existsSync(join(root, directory))) return []
  return readdirSync(join(root, directory), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.bench.ts'))
    .map((name) => join(directory, name))
    .sort()
}

async function main(named: readonly string[]): Promise<void> {
  if (process.getuid?.() !== 0) {
    throw new Error(
      'the benchmarks need root, because they start engines in namespaces; run "sudo make bench"',
    )
  }
  stopGroupsOnSignal()
  await installMissing((line) => console.log(`bench: ${line}`), [...engineNeeds, ...rivals])
  const env = { ...process.env, AGENT_BIN: process.env['AGENT_BIN'] || (await freshAgent()) }
  const failed: string[] = []
  const over: string[] = []
  for (const file of named.length > 0 ? named : benchFiles()) {
    console.log(`\n# ${file}`)
    const args = ['--disable-warning=ExperimentalWarning', file]
    const ended = await run(process.execPath, args, { timeoutMs, cwd: root, env, echo: true })
    if (ended.code !== 0) failed.push(file)
    over.push(...ended.stdout.split('\n').filter((line) => line.endsWith(overBudget)))
  }
  console.log(
    over.length === 0 ? '\nAll results are within their budgets.' : `\n${over.join('\n')}`,
  )
  if (failed.length > 0) throw new Error(`failed: ${failed.join(', ')}`)
}

main(process.argv.slice(2)).catch((error: unknown) => {
  console.error(`bench: ${error instanceof Error ? error.message : String(error)}`)
  process.exitCode = 1
})
