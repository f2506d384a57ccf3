// Applies each deliberate bug (mutant) of test/sim/mutants.ts to a copy of the source tree, and
// checks that the simulator detects the bug.
//
//   node scripts/test/mutants/raft.ts [--only NAME,NAME] [--seeds N] [--first SEED]
//
// A mutant counts as detected ("killed") only if it fails with a seed that the unmodified tree
// passes. The output shows the seed, the number of seeds tried and the violated invariant. A seed takes
// about a second, so a mutant that survives the first seeds is run against the text scenarios before
// it gets the remaining seeds. The script exits with 1 if a mutant survives all of them, unless the
// mutant is marked as harmless.

import { spawnSync } from 'node:child_process'
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { classes, type Mutant, mutants } from '../../../test/sim/mutants.ts'

const { values } = parseArgs({
  options: {
    only: { type: 'string' },
    seeds: { type: 'string', default: '3000' },
    first: { type: 'string', default: '1' },
  },
})

const quickSeedsMax = 60
const root = join(import.meta.dirname, '../../..')
const tree = mkdtempSync(join(tmpdir(), 'skep-mutants-'))
process.on('exit', () => rmSync(tree, { recursive: true }))
for (const path of ['agent', 'core', 'net', 'scripts', 'test', 'package.json'])
  cpSync(join(root, path), join(tree, path), { recursive: true })
symlinkSync(join(root, 'node_modules'), join(tree, 'node_modules'))

/** Applies the mutant's edits to the copy of the source tree. */
function plant(mutant: Mutant): void {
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
}

interface Outcome {
  readonly seed: number
  readonly failure: string
}

/** Returns the first seed that fails, or undefined if all seeds pass. */
function findFailingSeed(
  directory: string,
  seeds: { first: number; count: number },
): Outcome | undefined {
  const script = join(directory, 'scripts/test/sim.ts')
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
function findScenario(): string | undefined {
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
  plant(mutant)
  const [first, seedsMax] = [Number(values.first), Number(values.seeds)]
  const quickCount = Math.min(seedsMax, quickSeedsMax)
  const quick = findFailingSeed(tree, { first, count: quickCount })
  const scenario = quick === undefined ? findScenario() : undefined
  const isSettled = quick !== undefined || scenario !== undefined || mutant.harmless !== undefined
  const count = isSettled ? quickCount : seedsMax
  const outcome =
    count === quickCount
      ? quick
      : findFailingSeed(tree, { first: first + quickCount, count: count - quickCount })
  const sound =
    outcome === undefined ? undefined : findFailingSeed(root, { first: outcome.seed, count: 1 })
  const kind = String(mutant.kind).padStart(2)
  const name = mutant.name.padEnd(28)
  if (outcome === undefined || sound !== undefined) {
    const why =
      sound === undefined
        ? 'survives'
        : `inconclusive: the unmodified tree also fails seed ${sound.seed},`
    if (scenario === undefined) survivors.push(mutant)
    else {
      byScenario.push(mutant.name)
      killedClasses.add(mutant.kind)
    }
    const end = scenario === undefined ? '' : `, killed by scenario ${scenario}`
    console.log(`${kind}  ${name} ${why} ${count} seeds${end}`)
  } else {
    killedClasses.add(mutant.kind)
    const needed = String(outcome.seed - first + 1).padStart(5)
    console.log(
      `${kind}  ${name} seed ${String(outcome.seed).padStart(6)} ${needed} needed  ${outcome.failure.slice(0, 100)}`,
    )
  }
  for (const { file } of mutant.edits) cpSync(join(root, file), join(tree, file))
}
const kinds = new Set(chosen.map((mutant) => mutant.kind))
console.log(
  `${chosen.length - survivors.length} of ${chosen.length} bugs killed (${byScenario.length} by a scenario), ${killedClasses.size} of ${kinds.size} classes`,
)
for (const kind of kinds)
  if (!killedClasses.has(kind)) console.log(`class ${kind} survives: ${classes[kind]}`)
for (const { name, harmless } of survivors) {
  console.log(`${name} survives: ${harmless ?? 'the tests must be extended to detect it'}`)
}
process.exitCode = survivors.some(({ harmless }) => harmless === undefined) ? 1 : 0
