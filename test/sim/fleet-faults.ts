// Simulates a fleet in which every box runs a database, a migration and an application. Good and failing
// versions are deployed while boxes drop out, reboot and join. One box misses more revisions than the
// history holds. Each round ends with a calm period, after which fleet-checkers.ts judges the boxes.

import { numberedRandom } from '../../core/base/random.ts'
import { reportedFeatures } from '../../core/schedule/features.ts'
import { revisionsKept } from '../../core/store/stack-history.ts'
import { open } from '../core/machine/support/one-service.ts'
import { everywhere, release } from '../core/stack/support/fleet.ts'
import { type Entry, Site } from '../core/stack/support/site.ts'
import { Violation } from './checkers.ts'
import { FleetChecker } from './fleet-checkers.ts'
import type { ManagersResult } from './managers.ts'
import { makeDice } from './plan.ts'

/** Long enough to notice a lost box, and for an update and its rollback. */
const calmSeconds = 120
const versionsCount = revisionsKept + 5

interface Simulation {
  readonly site: Site
  readonly dice: ReturnType<typeof makeDice>
  readonly checker: FleetChecker
  /** The first box is the one that stays away for long. */
  readonly boxes: string[]
  readonly update: { readonly order: 'start-first' | 'stop-first'; readonly parallelism: number }
  readonly record: (event: string, detail: string) => void
  version: number
}

export function runFleet(
  seed: number,
  trace?: (line: string) => void,
  boxCount = 3,
): ManagersResult {
  const dice = makeDice(numberedRandom(seed * 15_485_863 + 11))
  const boxes = Array.from({ length: boxCount }, (_, at) => `box${at}`)
  const site = new Site(open())
  site.cluster.plugins = reportedFeatures('docker')
  for (const box of boxes) site.cluster.startWorker(box)
  const checker = new FleetChecker(site)
  const counts = new Map<string, number>()
  const record = (event: string, detail: string): void => {
    counts.set(`fleet.${event}`, (counts.get(`fleet.${event}`) ?? 0) + 1)
    trace?.(`fleet ${site.cluster.nowMs} ms: ${event} ${detail}`)
  }
  site.cluster.onProgram = (box, container) => {
    const { serviceName, spec } = container.task
    record(container.state, `${serviceName} ${spec.container.image} on ${box}`)
    checker.observe(box, container)
  }
  const update = {
    order: dice.of(['stop-first', 'start-first'] as const),
    parallelism: dice.of([0, Math.ceil(boxCount / 3)]),
  }
  record(update.order, `with parallelism ${update.parallelism}`)
  try {
    play({ site, dice, checker, boxes, update, record, version: 0 })
  } catch (error) {
    if (!(error instanceof Error)) throw error
    return { failure: error instanceof Violation ? error.message : error.stack, counts }
  }
  return { failure: undefined, counts }
}

function play(sim: Simulation): void {
  const { site, dice, boxes } = sim
  for (let count = 0; count < 2; count++) {
    deploy(sim, 'good')
    calmDown(sim)
  }
  toggle(sim, 'box0')
  while (sim.version < versionsCount) {
    for (let left = dice.whole(1, 7); left > 0; left--) {
      if (dice.chance(0.4))
        deploy(sim, dice.of(['good', 'good', 'good', 'crashing', 'crashing', 'unmigratable']))
      else injectFault(sim)
      site.cluster.advance(dice.whole(0, dice.of([1_000, 8_000, 40_000])))
      sim.checker.collectProof(sim.version)
    }
    calmDown(sim)
  }
  for (const box of boxes) if (site.cluster.worker(box).isCut) toggle(sim, box)
  calmDown(sim)
}

function calmDown({ site, checker, boxes, version, record }: Simulation): void {
  site.run(calmSeconds)
  const connected = boxes.filter((box) => !site.cluster.worker(box).isCut)
  const isRollback = checker.checkCalm(connected, version)
  record(isRollback ? 'rolled-back' : 'calm', `with ${connected.length} boxes`)
}

const images = { good: {}, crashing: { web: 'crash:500' }, unmigratable: { job: 'crash:500' } }

function deploy(sim: Simulation, kind: keyof typeof images): void {
  const { job, web } = release(++sim.version, images[kind]) as Record<'job' | 'web', Entry>
  // Only the rollback of the whole stack restores a migration with which a new box can start.
  const isGuarded = kind === 'unmigratable' || sim.dice.chance(0.5)
  sim.record(kind, `version ${sim.version}${isGuarded ? ' with --rollback-on-failure' : ''}`)
  const rest = { ...web.rest, update: { ...web.rest?.update, ...sim.update } }
  sim.site.deploy(
    {
      db: {
        ...everywhere(`well:1000_${Math.ceil(sim.version / 6)}`),
        rest: { ...rest, update: { parallelism: sim.update.parallelism } },
      },
      // These are the settings of `restart: "no"` in a Compose file.
      job: {
        ...job,
        labels: { 'skep.depends-on': 'shop_db:healthy', 'skep.restart': 'interrupted' },
        task: { ...job.task, restart: { condition: 'on-failure' } },
      },
      web: { ...web, rest },
    },
    { isGuarded },
  )
}

function injectFault(sim: Simulation): void {
  const { site, dice, boxes, record } = sim
  const fault = dice.of([
    'link',
    'link',
    'link',
    'link',
    'outage',
    'reboot',
    'restart',
    'leader',
    'join',
  ] as const)
  if (fault === 'link') return toggle(sim, dice.of(boxes.slice(1)))
  if (fault === 'outage') {
    const isOver = boxes.every((box) => site.cluster.worker(box).isCut)
    for (const box of boxes.slice(1))
      if (site.cluster.worker(box).isCut === isOver) toggle(sim, box)
    return
  }
  const box = fault === 'join' ? `box${boxes.length}` : dice.of(boxes)
  record(fault, fault === 'leader' ? 'changes' : box)
  sim.checker.disturb(box)
  if (fault === 'leader') site.cluster.changeLeader()
  else if (fault === 'join') {
    boxes.push(box)
    site.cluster.startWorker(box)
  } else site.cluster.restart(box, { isReboot: fault === 'reboot', cause: 'machine' })
}

function toggle({ site: { cluster }, checker, record }: Simulation, box: string): void {
  const { isCut } = cluster.worker(box)
  record(isCut ? 'return' : 'cut', box)
  checker.disturb(box)
  if (isCut) cluster.repair(box)
  else cluster.cut(box)
}
