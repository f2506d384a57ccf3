// Lists the parts of `make soak`. The short parts come first, so that an early interruption still
// covers much. Each part's name shows how to run it alone.

import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { present } from '../../core/base/assert.ts'
import { subjects } from '../../test/mutants/subjects.ts'
import { type Job, root } from './jobs.ts'
import type { Step } from './runner.ts'
import { findTestFiles, needsAgent, type Phase, phases } from './suites.ts'

export interface SoakSettings {
  readonly seed: number
  /** The time that the simulator and the fuzzers share. */
  readonly seconds: number
}

const minuteMs = 60_000
const chaosMinutes = 20
/** The extra time that a program gets for starting up and finishing its last iteration. */
const slackMs = 40 * minuteMs
const mutantsMsMax = 6 * 60 * minuteMs

/** Returns one step for each part, because the parts run one at a time. */
export function soakSteps({ seed, seconds }: SoakSettings): readonly Step[] {
  const [long, machines] = [
    present(phases['long'], 'long'),
    present(phases['machines'], 'machines'),
  ]
  const random = findTestFiles('test').filter((file) =>
    /\/support\/(seeds|fast-check)\.ts'/.test(readFileSync(join(root, file), 'utf8')),
  )
  const tests = (files: readonly string[], env: Job['env'], { timeoutMs }: Phase): Job[] =>
    files.map((file) => ({ name: file, file, args: [], env, type: 'test', timeoutMs }))
  const chaos = { SEED: String(seed), MINUTES: String(chaosMinutes) }
  const wrongInput = { SURFACES_SEED: String(seed), SURFACES_SECONDS: '60' }
  const longFiles = long.paths.flatMap(findTestFiles)
  const newSeeds = { FIRST_SEED: String(seed) }
  const jobs = [
    ...fuzzers(seconds),
    ...tests(
      random.filter((file) => !longFiles.includes(file)),
      newSeeds,
      long,
    ),
    ...tests(findTestFiles('test/e2e/api/wrong-input.test.ts'), wrongInput, long),
    ...longFiles.flatMap((file) =>
      tests([file], { ...(random.includes(file) && newSeeds), VARIANTS: 'all' }, long),
    ),
    ...[[], ['site']].map((args) =>
      program('scripts/test/chaos.ts', args, chaos, chaosMinutes * minuteMs + slackMs),
    ),
    ...[...Object.keys(subjects), 'raft'].map((name) =>
      program('scripts/test/mutants.ts', [name], {}, mutantsMsMax),
    ),
    ...tests(machines.paths.flatMap(findTestFiles), { MACHINES: 'all', VARIANTS: 'all' }, machines),
  ]
  return jobs.map((job) => {
    const settings = Object.entries(job.env).map(([name, value]) => `${name}=${value}`)
    const name = [...settings, job.file, ...job.args].join(' ')
    const phase = { ...long, needsRoot: needsAgent(job.file) }
    return { name, phase, jobs: [{ ...job, name }] }
  })
}

/** These programs choose new seeds themselves, and print how to repeat a failure. */
function fuzzers(seconds: number): readonly Job[] {
  const directory = 'test/soak'
  const names = existsSync(join(root, directory)) ? readdirSync(join(root, directory)) : []
  const files = names
    .filter((name) => name.endsWith('.soak.ts'))
    .map((name) => join(directory, name))
  const share = Math.ceil(seconds / (files.length + 2))
  const timeoutMs = share * 1000 + slackMs
  return [
    ...['sim', 'releases'].map((name) =>
      program(`scripts/test/${name}.ts`, ['--minutes', (share / 60).toFixed(2)], {}, timeoutMs),
    ),
    ...files.map((file) => program(file, [], { SOAK_SECONDS: String(share) }, timeoutMs)),
  ]
}

function program(file: string, args: readonly string[], env: Job['env'], timeoutMs: number): Job {
  return { name: file, file, args, env, type: 'program', timeoutMs }
}
