// Runs rounds on random trees that also change in the middle of a pass, with cut connections, late
// pauses, lost indexes and crashes while a journal is applied.
// A copy that calls itself complete must equal a state that was sent to it.
//
//   SEEDS=100 node test/agent/volume/sync/property.test.ts     tries more seeds

import { deepStrictEqual, ok } from 'node:assert'
import { mkdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { TreeCursor } from '../../../../agent/volume/files/tree-cursor.ts'
import type { Job } from '../../../../agent/volume/job-thread.ts'
import { Copy } from '../../../../agent/volume/sync/copy.ts'
import { CodedError, hasCode } from '../../../../core/base/error.ts'
import { below, numberedRandom } from '../../../../core/base/random.ts'
import { chance, pick } from '../../../support/fuzz/corrupt.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { seeds } from '../../../support/seeds.ts'
import { finish, makePair, runRound } from './pair.ts'
import { changeTree, describeTrees } from './trees.ts'

const seedCount = Number(process.env['SEEDS'] ?? 4)

const { apply } = Copy.prototype
const { locate } = TreeCursor.prototype
const { nowMs } = systemClock

/** Makes the receiver fail after it has applied `count` changes, which leaves what a crash would. */
function crashAfter(count: number): void {
  let left = count
  Copy.prototype.apply = function (change) {
    if (left-- <= 0) throw new CodedError('unavailable', 'the receiver crashed')
    apply.call(this, change)
  }
}

/** Waits until the kernel gives a changed file a later time than all earlier changes have. */
function awaitNewFileTime(probe: string): void {
  const touch = (): bigint => {
    writeFileSync(probe, '')
    return statSync(probe, { bigint: true }).ctimeNs
  }
  for (const first = touch(); touch() === first; );
}

async function runStory(directory: string, seed: number): Promise<void> {
  const random = numberedRandom(seed)
  const pair = makePair(directory, 2)
  const outside = `${directory}/outside`
  mkdirSync(outside)
  writeFileSync(`${outside}/a`, 'not part of a volume')
  const outsideBefore = describeTrees([outside])
  const change = (count: number): void => {
    awaitNewFileTime(`${directory}/probe`)
    for (const root of pair.primary.directories) changeTree(random, root, count, outside)
    // With a clock that is ahead, a scan trusts the stamps of the files that have just changed.
    const aheadMs = chance(random, 4) ? -3_600_000 : 3_600_000
    Object.assign(systemClock, { nowMs: () => nowMs() + aheadMs })
  }
  let held: string[] | undefined
  change(20)
  for (let round = 0; round < 20; round++) {
    change(below(random, 8))
    let sent = [describeTrees(pair.primary.directories)]
    let passed: string[][] = []
    const fault = pick(random, ['none', 'none', 'none', 'cut', 'crash', 'crash', 'index', 'late'])
    let [isPaused, passCount] = [false, 0]
    const paused: Job['paused'] = async (work) => {
      change(below(random, 8))
      const state = describeTrees(pair.primary.directories)
      const before = passCount
      isPaused = true
      // The work is synchronous, so the receiver makes no call meanwhile.
      const result = work()
      isPaused = false
      // After an empty pause, the copy may hold any state that a pass has found unchanged.
      sent = passCount > before ? [state] : [...passed]
      if (fault !== 'late' && !chance(random, 3)) return result
      change(3)
      passed = [describeTrees(pair.primary.directories)]
      throw new CodedError('timeout', 'the pause ended')
    }
    if (fault === 'index') rmSync(pair.primary.stateDirectory, { recursive: true, force: true })
    if (fault === 'crash') crashAfter(below(random, 80))
    const limitBytes = fault === 'cut' ? below(random, 2 ** below(random, 21)) : Infinity
    const options = { paused: chance(random, 4) ? undefined : paused, limitBytes }
    let racesLeft = options.paused ? below(random, 6) : 0
    TreeCursor.prototype.locate = function (path) {
      const place = locate.call(this, path)
      if (path === '') passCount++
      if (isPaused || !chance(random, 12) || racesLeft-- <= 0) return place
      change(2)
      passed.push(describeTrees(pair.primary.directories))
      return place
    }
    const isSent = await runRound(pair, options).then(
      () => true,
      (error: unknown) =>
        hasCode(error, 'timeout', 'unavailable') ? false : Promise.reject(error),
    )
    Copy.prototype.apply = apply
    TreeCursor.prototype.locate = locate
    const state = await finish(pair.copy)
    const found = describeTrees(pair.copy.directories)
    const where = `seed ${seed}, round ${round}, fault ${fault}`
    if (isSent || held !== undefined) deepStrictEqual(state, 'complete', where)
    if (state !== 'complete') continue
    const expected = sent.find((each) => each.join() === found.join()) ?? sent[0]
    if (isSent || found.join() !== held?.join()) deepStrictEqual(found, expected, where)
    held = found
  }
  ok(held !== undefined, `seed ${seed} completed a round`)
  deepStrictEqual(describeTrees([outside]), outsideBefore)
}

t.test('a complete copy always equals the primary as it was in one pause', async (t) => {
  t.teardown(() => Object.assign(systemClock, { nowMs }))
  const directory = scratchDirectory(t)
  for (const seed of seeds(seedCount)) {
    await runStory(`${directory}/${seed}`, seed)
    rmSync(`${directory}/${seed}`, { recursive: true })
    t.pass(`seed ${seed}`)
  }
})
