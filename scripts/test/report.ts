// Prints the results of a run: one line for each file, and the summaries at the end of the log.

import { hasFailed, type Outcome, type Result } from './jobs.ts'
import { readFailures } from './tap.ts'

const failuresMax = 20
const detailLinesMax = 25
const slowestFilesMax = 20

/** Prints the file's line, and its output if it failed. */
export function printResult(result: Result): void {
  const { ms, output } = result.end
  const mark = hasFailed(result) ? 'FAIL' : 'ok'
  printLine({ mark, ms, text: formatCounts(result), name: titleOf(result) })
  if (result.job.type === 'program') return
  // In `make soak` the seeds differ on every run, and the log alone must reproduce a failure.
  for (const [, seeds] of output.matchAll(/^\s*# (seeds \d.*)$/gm)) console.log(`     ${seeds}`)
  if (hasFailed(result)) console.log(output.trimEnd().replace(/^/gm, '     | '))
}

function titleOf({ job, end }: Result): string {
  return end.tap.problem === undefined ? job.name : `${job.name}: ${end.tap.problem}`
}

export function printSlowest(results: readonly Result[]): void {
  if (results.length < 2) return
  console.log('The slowest files:')
  const slowest = results.toSorted((a, b) => b.end.ms - a.end.ms).slice(0, slowestFilesMax)
  for (const { job, end } of slowest) console.log(`     ${formatSeconds(end.ms)}  ${job.name}`)
}

/** Prints a summary of the failures, because readers often look only at the end of a long log. */
export function printFiles(mark: string, results: readonly Result[]): void {
  for (const result of results) {
    console.log(`${mark} ${titleOf(result)}`)
    const failures = readFailures(result.end.output)
    const tail = result.end.output.trimEnd().split('\n').slice(-detailLinesMax)
    for (const failure of failures.slice(0, failuresMax)) {
      const { path, at, details } = failure
      console.log(`  ${path.join(' > ')}${at === undefined ? '' : ` (${at})`}`)
      for (const line of details.slice(0, detailLinesMax)) console.log(`    ${line}`)
      const left = details.length - detailLinesMax
      if (left > 0) console.log(`    and ${left} more lines above`)
    }
    const left = failures.length - failuresMax
    if (left > 0) console.log(`  and ${left} more failed tests above`)
    if (failures.length === 0) for (const line of tail) console.log(`    ${line}`)
  }
}

export function total(outcomes: readonly Outcome[]): Outcome {
  return {
    passed: outcomes.reduce((sum, outcome) => sum + outcome.passed, 0),
    failed: outcomes.reduce((sum, outcome) => sum + outcome.failed, 0),
    skipped: outcomes.reduce((sum, outcome) => sum + outcome.skipped, 0),
  }
}

export function formatCounts(outcome: Outcome): string {
  const skipped = outcome.skipped > 0 ? `, ${outcome.skipped} skipped` : ''
  return `${outcome.passed} passed, ${outcome.failed} failed${skipped}`
}

export function printLine(line: { mark: string; ms: number; text: string; name: string }): void {
  console.log(`${line.mark.padEnd(4)} ${formatSeconds(line.ms)}  ${line.name} (${line.text})`)
}

export function formatSeconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`.padStart(8)
}
