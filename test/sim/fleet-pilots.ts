// Simulates the pilots of a stack that runs a database, a migration and an application on each box, while
// boxes crash, reboot, drop out and join. Some versions fail on one unlucky box, and some pilots fail
// everywhere. The pilot box "a" stays connected, so that the unlucky box never decides alone.

import { numberedRandom } from '../../core/base/random.ts'
import { only, Shops, shopWithDatabase, withUpdate } from '../core/stack/support/shops.ts'
import { Violation } from './checkers.ts'
import { PilotChecker, type Release } from './fleet-pilot-checkers.ts'
import type { ManagersResult } from './managers.ts'
import { makeDice } from './plan.ts'

export const boxFaults = ['crash', 'reboot', 'drain', 'link', 'join', 'leader'] as const
export type Step = 'deploy' | 'pilot' | 'broken-pilot' | 'widen' | 'promote' | 'rollback'

/** Long enough to notice a lost box, and for an update and its rollback. */
const calmMs = 200_000
const boxesMax = 6
const failures = { db: 'doomed:500', job: 'crash:500', web: 'crash:500' } as const

export function runPilots(seed: number, trace?: (line: string) => void): ManagersResult {
  const story = new PilotStory(seed, trace)
  const { dice, checker, counts } = story
  try {
    story.take('deploy').calmDown()
    for (let round = 0; round < 8; round++) {
      const steps: readonly Step[] = checker.pilot
        ? ['pilot', 'broken-pilot', 'widen', 'promote', 'promote', 'rollback', 'rollback']
        : ['deploy', 'pilot', 'pilot', 'broken-pilot']
      story.take(dice.of(steps))
      for (let left = dice.whole(0, 4); left > 0; left--)
        story.wait(dice.whole(0, dice.of([2_000, 8_000, 40_000]))).inject(dice.of(boxFaults))
      if (dice.chance(0.7) || checker.isPilotBroken) story.calmDown()
    }
    story.recover().calmDown()
  } catch (error) {
    if (!(error instanceof Error)) throw error
    return { failure: error instanceof Violation ? error.message : error.stack, counts }
  }
  return { failure: undefined, counts }
}

/** Each method throws a `Violation` if the fleet misbehaves. */
export class PilotStory {
  readonly shops = new Shops('abcd')
  readonly checker = new PilotChecker(this.shops)
  readonly counts = new Map<string, number>()
  readonly dice: ReturnType<typeof makeDice>
  readonly #trace: ((line: string) => void) | undefined
  readonly #unlucky: string
  readonly #update: Parameters<typeof withUpdate>[1]
  #version = 0

  constructor(seed: number, trace?: (line: string) => void) {
    const dice = makeDice(numberedRandom(seed * 32_452_843 + 5))
    this.dice = dice
    this.#trace = trace
    this.#unlucky = dice.of(['b', 'c'])
    this.#update = {
      order: dice.of(['stop-first', 'stop-first', 'start-first'] as const),
      failureAction: dice.of(['pause', 'rollback'] as const),
    }
    this.checker.isStartFirst = this.#update.order === 'start-first'
    const limit = dice.of([0, 1, 5])
    this.shops.keepTasks(limit).cluster.onProgram = (box, container) => {
      const { serviceName, spec } = container.task
      this.#record(container.state, `${serviceName} ${spec.container.image} on ${box}`)
      this.checker.observe(box, container)
    }
    this.#record('settings', JSON.stringify({ ...this.#update, limit }))
    if (dice.chance(0.5)) this.take('widen')
  }

  take(step: Step): this {
    const { shops, checker } = this
    this.#record(step, '')
    if (step === 'widen') {
      checker.members.add('b')
      shops.label('b', { ring: 'pilot' })
    } else if (step === 'rollback') {
      checker.pilot = undefined
      shops.rollBack()
    } else if (step === 'promote') {
      checker.noteRelease(checker.pilot ?? checker.fleet)
      shops.promote({ isGuarded: true, isForced: true })
    } else this.#deploy(step)
    return this
  }

  inject(fault: (typeof boxFaults)[number]): this {
    const { shops, checker, dice } = this
    const box = dice.of(shops.boxes.slice(fault === 'reboot' ? 0 : 1))
    this.#record(fault, box)
    if (fault === 'leader') shops.cluster.changeLeader()
    else if (fault === 'join') {
      if (shops.boxes.length < boxesMax) shops.join(`new${shops.boxes.length}`)
    } else {
      const isStable = checker.quiet.delete(box) && !checker.members.has(box)
      if (fault === 'reboot') shops.reboot(box)
      else if (fault === 'drain') shops.set(box, this.#isDrained(box) ? 'active' : 'drain')
      else if (fault === 'link') shops[shops.cluster.worker(box).isCut ? 'repair' : 'cut'](box)
      // The crash of a new version would be a reason to fall back.
      else if (isStable) shops.kill(box, dice.of(['db', 'web']))
    }
    return this
  }

  wait(ms: number): this {
    this.shops.cluster.advance(ms)
    return this
  }

  /** Reconnects and reactivates all boxes. */
  recover(): this {
    const { shops } = this
    this.#record('recover', '')
    for (const box of shops.boxes) {
      if (shops.cluster.worker(box).isCut) shops.repair(box)
      if (this.#isDrained(box)) shops.set(box, 'active')
    }
    return this
  }

  calmDown(): this {
    const { shops, checker } = this.wait(calmMs).#outwaitVerdict()
    if (checker.isPilotBroken && shops.history.pilot === undefined) checker.pilot = undefined
    const hasFallback = shops.cluster.view.all('service').some(({ fallbacks }) => fallbacks)
    this.#record(hasFallback ? 'fallen-back' : 'calm', shops.versions())
    checker.checkCalm(
      shops.boxes.filter((box) => !shops.cluster.worker(box).isCut && !this.#isDrained(box)),
    )
    return this
  }

  /** Handles the two situations in which a verdict may take longer. */
  #outwaitVerdict(): this {
    const { history, cluster } = this.shops
    const { isAwaitingNodes, intent, sinceMs, awaited } = history.rollout
    // A box that was cut off between the start and the crash of a version seems to run it.
    const isLastSeenRunning = cluster.view
      .all('task')
      .some(({ status }) => status.state === 'orphaned' && (status.runningSinceMs ?? 0) > sinceMs)
    // By rule 2, such a box also keeps its place, which is the only one until a box has proved a release.
    const isForward = intent === 'deploy' && Object.keys(awaited).length > 0
    if ((isAwaitingNodes || isForward) && isLastSeenRunning) return this.recover().wait(calmMs)
    // A box on which the restored database fails waits for its migration until its patience ends.
    const hasFaultyDatabase = [...this.shops.faults.keys()].some((each) => each.includes(' db '))
    const isReturning = ['return', 'rollback'].includes(intent) && Object.keys(awaited).length > 0
    return isReturning && hasFaultyDatabase ? this.wait(600_000) : this
  }

  #deploy(step: Step): void {
    const { shops, checker } = this
    const release = this.#drawRelease(step === 'broken-pilot')
    const project = shopWithDatabase(release)
    const propose = () =>
      shops.propose(
        { ...project, web: withUpdate(project.web, this.#update) },
        { isGuarded: true, ...(step !== 'deploy' && { only }) },
      )
    // A pilot is refused until the previous release has reached the connected boxes.
    if (propose().plan.refusals.length > 0) this.calmDown()
    this.#record('release', JSON.stringify(release))
    if (step === 'deploy') checker.noteRelease(release)
    else checker.notePilot(release)
    shops.apply(propose())
  }

  #drawRelease(isBroken: boolean): Release {
    const { shops, checker, dice } = this
    const web = ++this.#version
    const last = checker.pilot ?? checker.fleet
    const release = {
      db: web === 1 || dice.chance(0.3) ? web : last.db,
      job: web === 1 || dice.chance(0.5) ? web : last.job,
      web,
    }
    const key = dice.of((['db', 'job', 'web'] as const).filter((each) => release[each] === web))
    const boxes = isBroken ? shops.boxes : web > 1 && dice.chance(0.5) ? [this.#unlucky] : []
    for (const box of boxes) shops.fail(`${box} ${key} ${web}`, failures[key])
    if (boxes.length > 0) this.#record(`failing-${key}`, `on ${boxes}`)
    return release
  }

  #isDrained(box: string): boolean {
    return this.shops.cluster.view.get('node', box)?.spec.availability === 'drain'
  }

  #record(event: string, detail: string): void {
    this.counts.set(`pilots.${event}`, (this.counts.get(`pilots.${event}`) ?? 0) + 1)
    this.#trace?.(`pilots ${this.shops.cluster.nowMs} ms: ${event} ${detail}`)
  }
}
