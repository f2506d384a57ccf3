// Keeps the node's report on the paths that the leader has asked about. Without such paths, the
// watch has no timer and does no I/O.

import { equal } from '../../core/base/equal.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import { type FoundPath, type PathReport, reportedPaths } from '../../core/object/node.ts'
import type { Clock } from '../base/clock.ts'
import type { PathProbe } from './path-probe.ts'

export interface PathWatchOptions {
  readonly probe: PathProbe
  /** Called when the report has changed. */
  readonly onChange: () => void
  readonly clock: Pick<Clock, 'after'>
}

/** The interval between checks while a pending task may be waiting for one of the paths. */
const awaitedCheckMs = 1_000
/** The interval otherwise. Deployments and failed tasks also cause a check. */
const idleCheckMs = 30_000

export class PathWatch {
  readonly #options: PathWatchOptions
  #paths: readonly string[] = []
  #isPartial = false
  #isAwaited = false
  #report: PathReport = { found: [] }
  /** Counts the checks, so that only the result of the newest check is used. */
  #turn = 0
  #cancel = (): void => {}

  constructor(options: PathWatchOptions) {
    this.#options = options
  }

  get report(): PathReport {
    return this.#report
  }

  /** Follows the question in the leader's assignments. */
  assign({ isComplete, paths: question }: Pick<Assignments, 'isComplete' | 'paths'>): void {
    if (question === undefined && !isComplete) return
    const { paths = [], isAwaited = false } = question ?? {}
    const kept = withinLimits(paths)
    const isPartial = kept.length < paths.length
    // A changed report opens a new session, which repeats the question. Checking again at that point
    // would let a path that keeps changing open sessions without a pause.
    const isSame = equal(kept, this.#paths) && isPartial === this.#isPartial
    if (isSame && isAwaited === this.#isAwaited) return
    this.#paths = kept
    this.#isPartial = isPartial
    this.#isAwaited = isAwaited
    void this.refresh()
  }

  /** Checks the given paths once, and brings the report up to date. */
  async check(paths: readonly string[]): Promise<readonly FoundPath[]> {
    const [found] = await Promise.all([this.#options.probe(withinLimits(paths)), this.refresh()])
    return found
  }

  /** Checks the watched paths now. */
  async refresh(): Promise<void> {
    const { probe, onChange, clock } = this.#options
    const turn = ++this.#turn
    this.#cancel()
    const found = this.#paths.length === 0 ? [] : await probe(this.#paths)
    if (turn !== this.#turn) return
    if (found.length > 0) {
      const waitMs = this.#isAwaited ? awaitedCheckMs : idleCheckMs
      this.#cancel = clock.after(waitMs, () => void this.refresh())
    }
    const report = this.#isPartial ? { found, isPartial: true } : { found }
    if (equal(report, this.#report)) return
    this.#report = report
    onChange()
  }

  close(): void {
    this.#turn++
    this.#paths = []
    this.#isPartial = false
    this.#report = { found: [] }
    this.#cancel()
  }
}

/** Returns as many of the paths as fit into a report. */
function withinLimits(paths: readonly string[]): readonly string[] {
  let characters = 0
  return paths
    .filter((path) => path.length <= reportedPaths.pathCharactersMax)
    .slice(0, reportedPaths.countMax)
    .filter((path) => {
      characters += path.length
      return characters <= reportedPaths.charactersMax
    })
}
