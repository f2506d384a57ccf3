// Runs random operations on a storage component while simulating power failures and process crashes
// at its syncs. After each failure, the component must start, all acknowledged operations must be
// present, and an unacknowledged operation must be either complete or absent.

import type { Log } from '../../../core/base/log-record.ts'
import { below, numberedRandom, type Random } from '../../../core/base/random.ts'
import { createPowerDisk, type PowerDisk } from './power-disk.ts'

export interface Driven {
  /** Returns the component's whole state as text for comparison. */
  readonly state: () => string
  /** Performs a random operation and resolves when it is acknowledged. */
  readonly operate: (random: Random, number: number) => Promise<void>
}

export interface DriveOptions {
  readonly open: (disk: PowerDisk, log: Log) => Promise<Driven>
  readonly seed: number
  readonly operations: number
}

/** The states before and after one operation, and the states found after failures during it. */
interface Round {
  readonly before: string
  after: string
  readonly found: string[]
}

/**
 * Runs one sequence of operations. Returns the number of simulated failures and the first
 * violation, or '' if there was none.
 */
export async function drive(
  options: DriveOptions,
): Promise<{ readonly cuts: number; readonly wrong: string }> {
  const random = numberedRandom(options.seed)
  const disk = createPowerDisk()
  const logged: string[] = []
  const log: Log = (level, event, fields) => {
    if (level === 'error') logged.push(`${event} ${JSON.stringify(fields)}`)
  }
  const stateOf = async (copy: PowerDisk): Promise<string> =>
    (await options.open(copy, log)).state()
  const part = await options.open(disk, log)
  const rounds: Round[] = []
  /** The pending checks, including those for writes that happen in the background. */
  const looks: Promise<void>[] = []
  const look = async (copy: PowerDisk, round: Round): Promise<void> => {
    round.found.push(await stateOf(copy))
    // The power may fail again while the component is recovering.
    round.found.push(await stateOf(copy.cut(random)))
  }
  disk.onSync = async () => {
    const round = rounds.at(-1)
    if (round === undefined || below(random, 2) === 0) return
    const looking = look(below(random, 4) === 0 ? disk.kill() : disk.cut(random), round)
    looks.push(looking)
    await looking
  }
  for (let number = 1; number <= options.operations; number++) {
    const before = part.state()
    const round = { before, after: before, found: [] }
    rounds.push(round)
    await part.operate(random, number)
    round.after = part.state()
    // The operation is acknowledged, so from now on only the new state may be found.
    const last = await stateOf(disk.cut(random))
    if (last !== round.after)
      logged.push(`operation ${number} is lost: ${last}, not ${round.after}`)
  }
  await Promise.all(looks)
  for (const [at, { before, after, found }] of rounds.entries()) {
    const strange = found.find((state) => state !== before && state !== after)
    if (strange === undefined) continue
    logged.push(`operation ${at + 1}: found ${strange}, not ${before} nor ${after}`)
  }
  return { cuts: looks.length, wrong: logged[0] ?? '' }
}
