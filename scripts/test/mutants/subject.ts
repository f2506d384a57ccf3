// Checks that a subject's unit tests notice the removal of each of its conditions (conditions.ts).
//
// First, each test file runs once with instrumented sources. That run shows which mutants would
// change a value in it. Each mutant then runs against only those files, starting with the fastest,
// until one fails. That kill is remembered for as long as the test file's inputs stay the same.

import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { mapConcurrently, type ProcessResult, run } from '../../process.ts'
import { root, runnerCache } from '../jobs.ts'
import { Passes, type Run } from '../passes.ts'
import { findTestFiles } from '../suites.ts'
import { type ConditionMutant, findMutants, instrument, plant } from './conditions.ts'

export interface Subject {
  readonly sources: readonly string[]
  /** Unit test files, or directories of them. */
  readonly tests: readonly string[]
  readonly harmless: readonly Harmless[]
}

/** A mutant that no test can detect, because its condition only narrows a type or saves work. */
export interface Harmless {
  readonly file: string
  readonly condition: string
  readonly value: boolean
  readonly reason: string
}

export interface Mutant extends ConditionMutant {
  readonly file: string
}

export interface SubjectResult {
  readonly killedCount: number
  readonly harmlessCount: number
  readonly survivors: readonly Mutant[]
}

interface Survey {
  readonly test: string
  readonly ms: number
  /** The IDs of the mutants that would change the value of a condition in this test file. */
  readonly reached: ReadonlySet<string>
}

const surveyMsMax = 20 * 60_000

export function mutantsOf({ sources }: Subject): readonly Mutant[] {
  return sources.flatMap((file) => findMutants(read(file)).map((mutant) => ({ ...mutant, file })))
}

export function isSameMutant(mutant: Mutant, { file, condition, value }: Harmless): boolean {
  return mutant.file === file && mutant.condition === condition && mutant.value === value
}

/** Prints each survivor. Throws if a test fails without a mutant. */
export async function testSubject(subject: Subject): Promise<SubjectResult> {
  const kills = new Passes(root, join(runnerCache, 'kills'))
  const sources = new Map(subject.sources.map((file) => [file, read(file)]))
  const all = mutantsOf(subject)
  const tests = subject.tests.flatMap(findTestFiles)
  const isRemembered = (mutant: Mutant): boolean =>
    tests.some((test) => kills.find(killOf(mutant, test)) !== undefined)
  const due = all.filter((mutant) => !isRemembered(mutant))
  const cores = availableParallelism()
  const surveys = await mapConcurrently(tests, cores, (test) => survey(test, sources))
  surveys.sort((a, b) => a.ms - b.ms)
  const survivors: Mutant[] = []
  let harmlessCount = 0
  await mapConcurrently(due, cores, async (mutant) => {
    const modules = new Map([[mutant.file, plant(sources.get(mutant.file) ?? '', mutant)]])
    const reaching = surveys.filter(({ reached }) => reached.has(idOf(mutant)))
    for (const { test, ms } of reaching) {
      // A mutant can cause an endless loop, so a run that takes far longer counts as a failure.
      const ended = await runTest(test, modules, 10 * ms + 30_000)
      if (ended.code !== 0) return kills.note(killOf(mutant, test), { hasPassed: true, ms })
    }
    if (subject.harmless.some((each) => isSameMutant(mutant, each))) return void harmlessCount++
    survivors.push(mutant)
    const { file, line, condition, value } = mutant
    const hint = reaching.length === 0 ? ` (it is never ${!value} in a test)` : ''
    console.log(`${file}:${line}: no test fails if this is always ${value}${hint}: ${condition}`)
  })
  return { killedCount: all.length - survivors.length - harmlessCount, harmlessCount, survivors }
}

async function survey(test: string, sources: ReadonlyMap<string, string>): Promise<Survey> {
  const modules = [...sources].map(([file, source]): [string, string] => [
    file,
    instrument(source, (each) => `observeCondition('${idOf({ ...each, file })}', ${each.value}, `),
  ])
  const { code, stdout, stderr, ms, reached } = await runTest(test, new Map(modules), surveyMsMax)
  if (code !== 0) throw new Error(`${test} fails without a mutant:\n${stdout}${stderr}`)
  return { test, ms, reached }
}

async function runTest(
  test: string,
  modules: ReadonlyMap<string, string>,
  timeoutMs: number,
): Promise<ProcessResult & Pick<Survey, 'reached'>> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-mutant-'))
  const report = join(directory, 'reached')
  try {
    for (const [file, code] of modules) {
      mkdirSync(dirname(join(directory, file)), { recursive: true })
      writeFileSync(join(directory, file), code)
    }
    writeFileSync(report, '')
    const env = {
      ...process.env,
      MUTANT_DIRECTORY: directory,
      MUTANT_REPORT: report,
      NODE_COMPILE_CACHE: join(runnerCache, 'compile'),
      TAP_BAIL: '1',
      TAP_TIMEOUT: '0',
    }
    const args = ['--import', join(import.meta.dirname, 'preload.ts'), test]
    const ended = await run(process.execPath, args, { cwd: root, env, timeoutMs })
    return { ...ended, reached: new Set(readFileSync(report, 'utf8').split('\n')) }
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

function killOf(mutant: Mutant, test: string): Run {
  return { name: idOf(mutant), paths: [test], facts: [test], env: process.env }
}

function idOf({ file, start, end, value }: Mutant): string {
  return `${file} ${start} ${end} ${value}`
}

function read(file: string): string {
  return readFileSync(join(root, file), 'utf8')
}
