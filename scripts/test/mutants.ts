// Applies each deliberate bug (mutant) of test/sim/mutants.ts to a copy of the source tree, and
// checks that the simulator detects the bug.
//
//   node scripts/test/mutants.ts [--only NAME,NAME] [--seeds N] [--first SEED]
//
// A mutant counts as detected ("killed") only if it fails with a seed that the unmodified tree
// passes. The output shows the seed, the number of seeds tried and the violated invariant. A mutant
// that survives all seeds is run against the text scenarios. The script exits with 1 if a mutant
// survives both the seeds and the scenarios, unless the mutant is marked as harmless.

import { spawnSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { parseArgs } from 'node:util'
import { classes, type Mutant, mutants } from '../../test/sim/mutants.ts'

const { values } = parseArgs({
  options: {
    only: { type: 'string' },
    seeds: { type: 'string', default: '3000' },
    first: { type: 'string', default: '1' },
  },
})

const root = join(import.meta.dirname, '../..')
const workspace = mkdtempSync(join(tmpdir(), 'skep-mutants-'))

/**
 * Copies the files that the simulator needs, applies the mutant's edits, and returns the path of
 * the copy.
 */
function plant(mutant: Mutant): string {
  const tree = join(workspace, mutant.name)
  for (const directory of ['core', 'test/sim', 'test/core/machine', 'test/core/raft', 'scripts']) {
    mkdirSync(join(tree, dirname(directory)), { recursive: true })
    cpSync(join(root, directory), join(tree, directory), { recursive: true })
  }
  cpSync(join(root, 'package.json'), join(tree, 'package.json'))
  for (const { file, find, replace } of mutant.edits) {
    const path = join(tree, file)
    const text = readFileSync(path, 'utf8')
    const places = text.split(find).length - 1
    if (places !== 1) {
      throw new Error(
        `${mutant.name}: the text to replace must occur once in ${file}, but occurs ${places} times: ${find}`,
      )
    }
    writeFileSync(
      path,
      text.replace(find, () => replace),
    )
  }
  return tree
}

interface Outcome {
  readonly seed: number
  readonly failure: string
}

/** Returns the first seed that fails, or undefined if all seeds pass. */
function findFailingSeed(
  tree: string,
  seeds: { first: number; count: number },
): Outcome | undefined {
  const script = join(tree, 'scripts/test/sim.ts')
  const args = [script, '--seed', `${seeds.first}`, '--count', `${seeds.count}`]
  const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' })
  const match = /seed (\d+) fails.*\n {2}(.*)/.exec(stdout)
  if (match === null) {
    if (!/ run, 0 failed/.test(stdout)) throw new Error(`the simulator crashed: ${stdout}${stderr}`)
    return undefined
  }
  return { seed: Number(match[1]), failure: match[2] ?? '' }
}

/** Returns the first scenario in which the mutant behaves differently from the unmodified tree. */
function findScenario(tree: string): string | undefined {
  const script = join(tree, 'test/core/raft/compare.program.ts')
  const { stdout } = spawnSync(process.execPath, [script], { encoding: 'utf8' })
  return stdout.split('\n')[0] || undefined
}

const wanted = values.only?.split(',')
const chosen = mutants.filter((mutant) => wanted === undefined || wanted.includes(mutant.name))
const killedClasses = new Set<number>()
const byScenario: string[] = []
const survivors: Mutant[] = []
for (const mutant of chosen) {
  const tree = plant(mutant)
  const first = Number(values.first)
  const outcome = findFailingSeed(tree, { first, count: Number(values.seeds) })
  const sound =
    outcome === undefined ? undefined : findFailingSeed(root, { first: outcome.seed, count: 1 })
  const kind = String(mutant.kind).padStart(2)
  const name = mutant.name.padEnd(28)
  if (outcome === undefined || sound !== undefined) {
    const why =
      sound === undefined
        ? 'survives'
        : `inconclusive: the unmodified tree also fails seed ${sound.seed},`
    const scenario = findScenario(tree)
    if (scenario === undefined) survivors.push(mutant)
    else {
      byScenario.push(mutant.name)
      killedClasses.add(mutant.kind)
    }
    const end = scenario === undefined ? '' : `, killed by scenario ${scenario}`
    console.log(`${kind}  ${name} ${why} ${values.seeds} seeds${end}`)
  } else {
    killedClasses.add(mutant.kind)
    const needed = String(outcome.seed - first + 1).padStart(5)
    console.log(
      `${kind}  ${name} seed ${String(outcome.seed).padStart(6)} ${needed} needed  ${outcome.failure.slice(0, 100)}`,
    )
  }
  rmSync(tree, { recursive: true })
}
rmSync(workspace, { recursive: true })
const kinds = new Set(chosen.map((mutant) => mutant.kind))
console.log(
  `${chosen.length - survivors.length} of ${chosen.length} bugs killed (${byScenario.length} by a scenario only), ${killedClasses.size} of ${kinds.size} classes`,
)
for (const kind of kinds)
  if (!killedClasses.has(kind)) console.log(`class ${kind} survives: ${classes[kind]}`)
for (const { name, harmless } of survivors) {
  console.log(`${name} survives: ${harmless ?? 'the tests must be extended to detect it'}`)
}
process.exitCode = survivors.some(({ harmless }) => harmless === undefined) ? 1 : 0
