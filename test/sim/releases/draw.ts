// Draws the plan of a seed. Independent draws would hardly ever bring together what a fault needs, such as a
// demand and the node that lacks it. Each seed therefore concentrates on a few features, and couples them.

import { numberedRandom } from '../../../core/base/random.ts'
import { type Dice, makeDice } from '../plan.ts'
import type { Action, Command, Demand, Flaw, Oddity, Part, Plan, Release, Step } from './plan.ts'

export const features = [
  'flaws',
  'past',
  'demands',
  'downloads',
  'room',
  'health',
  'order',
  'power',
  'operator',
  'pilot',
  'scale',
  'schedules',
  'windows',
  'restore',
] as const
export type Feature = (typeof features)[number]

interface Draw {
  readonly dice: Dice
  readonly isFleet: boolean
  readonly focus: ReadonlySet<Feature>
}

const lacks: Readonly<Partial<Record<Oddity, Demand>>> = {
  small: 'memory',
  arm: 'amd64',
  unlabelled: 'label',
}

export function drawPlan(seed: number): Plan & { readonly focus: readonly Feature[] } {
  const dice = makeDice(numberedRandom(seed * 15_485_863 + 11))
  const isFleet = dice.chance(0.55)
  const possible = features.filter(
    (each) => !(isFleet ? /scale/ : /pilot|windows|restore/).test(each),
  )
  const focus = new Set(Array.from({ length: dice.whole(2, 4) }, () => dice.of(possible)))
  const draw = { dice, isFleet, focus }
  const setting = {
    isFleet,
    ...maybe(dice.chance(isFleet ? 0 : 0.3), { hasSwarmRules: true as const }),
    ...maybe(focus.has('room'), { isTight: true as const }),
    ...maybe(often(draw, 'downloads', 0.25, 0), { isMetered: true as const }),
    parts: drawParts(draw),
    nodes: isFleet ? [...'bcdef'.slice(0, dice.whole(3, 5))] : ['n1', 'n2', 'n3'],
    odd: drawOddNodes(draw),
  }
  // A faulty box fails a release if all others are absent, and a closed window counts as absence.
  const hasWindows = focus.has('windows') && !Object.values(setting.odd).includes('faulty')
  const windows = [...setting.nodes, ...Object.keys(setting.odd)]
    .filter(() => hasWindows && dice.chance(0.8))
    .map((node) => [node, dice.of([0, 1] as const)] as const)
  return {
    ...setting,
    ...maybe(windows.length > 0, { windows: Object.fromEntries(windows) }),
    steps: drawSteps(draw, setting),
    focus: [...focus],
  }
}

function maybe<T extends object>(isWanted: boolean, value: T): Partial<T> {
  return isWanted ? value : {}
}

/** Draws with the first share if the seed concentrates on the feature, and otherwise with the second. */
function often({ dice, focus }: Draw, feature: Feature, share: number, otherwise = 0.1): boolean {
  return dice.chance(focus.has(feature) ? share : otherwise)
}

function drawParts(draw: Draw): readonly Part[] {
  const { dice } = draw
  const wanted = {
    db: true,
    migrate: often(draw, 'order', 0.9, 0.5),
    api: often(draw, 'order', 0.5, 0.2),
    web: true,
    cache: often(draw, 'room', 0.5, 0.2),
    cron: often(draw, 'schedules', 0.6, 0.05),
    nightly: often(draw, 'schedules', 0.6, 0.05),
  }
  const kinds: Record<string, Part['kind']> = {
    migrate: 'migration',
    cron: 'cron',
    nightly: 'nightly',
  }
  const parts: Part[] = []
  for (const [key, isWanted] of Object.entries(wanted)) {
    if (!isWanted) continue
    const kind = kinds[key] ?? 'server'
    const needs: Part['needs'] = Object.fromEntries(
      parts
        .filter(
          (other) => key !== 'cache' && other.kind !== 'cron' && often(draw, 'order', 0.85, 0.6),
        )
        .map(({ key, kind, healthyAfterS }) => [
          key,
          kind === 'migration'
            ? 'completed'
            : healthyAfterS && dice.chance(0.8)
              ? 'healthy'
              : 'started',
        ]),
    )
    parts.push({ key, kind, needs, ...(kind === 'server' && drawServer(draw, key, needs)) })
  }
  return parts
}

function drawServer(draw: Draw, key: string, needs: Part['needs']): Partial<Part> {
  const { dice, isFleet, focus } = draw
  // The scheduler never moves a replica to make room, so only global services can fill a node exactly.
  const isGlobal = isFleet || focus.has('room') || (key !== 'db' && !often(draw, 'scale', 1, 0.75))
  const isData = key === 'db' && dice.chance(0.8) && (isFleet || !isGlobal)
  return {
    ...maybe(!isGlobal, { replicas: key === 'db' ? 1 : dice.whole(1, 3) }),
    ...maybe(often(draw, 'health', 0.9, 0.5), { healthyAfterS: dice.of([1, 8, 40]) }),
    ...maybe(isData, { hasVolume: true as const }),
    ...maybe(key !== 'db' && often(draw, 'power', 0.4, 0.2), { hasHostPort: true as const }),
    ...maybe(often(draw, 'room', 1, 0.3), { memoryGiB: focus.has('room') ? 2 : 1 }),
    ...maybe(dice.chance(0.25), { isStartFirst: true as const }),
    ...maybe(dice.chance(0.2), { isSelfReturning: true as const }),
    ...maybe(needs['db'] === 'healthy' && often(draw, 'order', 0.4), { isFragile: true as const }),
  }
}

/** The names put one odd node before the others, and one behind them. */
function drawOddNodes({ dice, isFleet, focus }: Draw): Plan['odd'] {
  const focused: readonly Oddity[] = [
    ...(focus.has('demands') ? (['small', 'arm', 'unlabelled'] as const) : []),
    ...(focus.has('downloads') ? (['slow', 'slow', 'hung', 'full'] as const) : []),
  ]
  const others: readonly Oddity[] = isFleet ? ['absent', 'faulty', 'slow'] : ['absent', 'slow']
  const [kinds, share] = focused.length > 0 ? [focused, 0.75] : [others, 0.25]
  const first = dice.of(kinds)
  // Two faulty boxes are a reason to stop a release.
  const last =
    first === 'faulty' ? 'absent' : dice.of([first, first, dice.of(kinds), 'absent'] as const)
  return { ...maybe(dice.chance(share), { a: first }), ...maybe(dice.chance(share), { z: last }) }
}

type Setting = Omit<Plan, 'steps'>

function drawSteps(draw: Draw, setting: Setting): readonly Step[] {
  const { dice, focus } = draw
  const steps: Step[] = []
  const add = (action: Action): void =>
    void steps.push({ ...action, thenS: dice.of([0, 1, 4, 10, 45]) })
  const crashed = focus.has('scale') ? 'web' : dice.of(['db', 'db', 'web'])
  if (focus.has('past')) steps.push({ do: 'past', key: crashed, count: dice.whole(2, 5) })
  let isPilot = false
  for (let round = 0, count = dice.whole(2, 4); round < count; round++) {
    if (often(draw, 'power', 0.35)) add(drawEvent(draw, setting))
    if (often(draw, 'windows', 0.3, 0))
      add({ do: 'pause', node: dice.of(setting.nodes), forS: 300 })
    if (round > 0 && often(draw, 'restore', 0.6, 0)) {
      add({ do: 'restore' })
      for (let left = 2; left > 0 && dice.chance(0.6); left--) add(drawEvent(draw, setting))
      steps.push({ do: 'calm' })
      const { isPilot: _pilot, ...release } = drawRelease(draw, setting)
      add(release)
      isPilot = false
      continue
    }
    const others: readonly Command['do'][] = isPilot
      ? (['promote', 'promote', 'rollback'] as const)
      : (['rollback', 'repeat', 'repeat', 'revert'] as const)
    const isOther: boolean =
      round > 0 && (isPilot ? dice.chance(0.85) : often(draw, 'operator', 0.6, 0.2))
    const action: Action = isOther ? { do: dice.of(others) } : drawRelease(draw, setting)
    isPilot = action.do === 'release' && (isPilot || action.isPilot === true)
    if (action.do === 'release' && action.grown !== undefined)
      steps.push({ ...action, thenS: 1 }, { do: 'crash', key: action.grown, node: 'n1' })
    else {
      // The usual reason for more memory is that the service fails without it.
      if (action.do === 'release' && action.isShifting && !isPilot && dice.chance(0.25))
        steps.push({
          do: 'release',
          keys: action.keys.slice(1),
          flaw: 'crash',
          thenS: dice.of([1, 45, 200]),
        })
      add(action)
    }
    for (let left = 2; left > 0 && often(draw, 'power', 0.65, 0.25); left--)
      add(drawEvent(draw, setting))
    if (!often(draw, 'operator', 0.45, 0.2)) steps.push({ do: 'calm' })
  }
  return steps
}

function drawRelease(draw: Draw, { parts, odd, isTight }: Setting): Release {
  const { dice, isFleet } = draw
  const flags = {
    ...maybe(dice.chance(0.6), { isGuarded: true as const }),
    ...maybe(isFleet && often(draw, 'pilot', 0.6, 0.05), { isPilot: true as const }),
    ...maybe(often(draw, 'windows', 0.15, 0), { isUrgent: true as const }),
  }
  if (!isFleet && often(draw, 'scale', 0.4, 0))
    return { do: 'release', keys: [], grown: 'web', ...flags }
  const servers = parts.filter(({ kind }) => kind === 'server').map(({ key }) => key)
  if (often(draw, 'room', 0.6, 0)) {
    // The first part shrinks. Usually, the part that grows depends on it.
    const at = dice.whole(0, servers.length - 2)
    const keys = [servers[at] ?? '', dice.of(servers.slice(at + 1))]
    if (dice.chance(0.3)) keys.reverse()
    return { do: 'release', keys, isShifting: true, ...flags }
  }
  const web = parts.filter(({ key }) => key === 'web')
  const { key, kind, healthyAfterS } = dice.of(often(draw, 'past', 0.7, 0.2) ? web : parts)
  const others = parts.filter(
    (each) => each.key !== key && dice.chance(each.key === 'db' ? 0.25 : 0.45),
  )
  // On a site, a program that runs for 30 seconds between its crashes does not count as failing.
  const late = !isFleet && healthyAfterS === 40 ? 'brief' : 'late'
  const flaws: readonly Flaw[] =
    kind === 'server'
      ? ['crash', 'brief', late, late, 'missing', healthyAfterS ? 'sick' : 'crash']
      : ['crash', 'missing', 'hang']
  const isFlawed = /server|migration/.test(kind) && often(draw, 'flaws', 0.75, 0.3)
  const demands = Object.values(odd)
    .flatMap((each) => lacks[each] ?? [])
    .filter((each) => !isTight || each !== 'memory')
  return {
    do: 'release',
    keys: [key, ...others.map((each) => each.key)],
    ...maybe(isFlawed, {
      flaw: often(draw, 'health', 0.4, 0) && healthyAfterS ? 'sick' : dice.of(flaws),
    }),
    ...(demands.length > 0 && dice.chance(0.6) && { demand: dice.of(demands) }),
    ...flags,
  }
}

function drawEvent({ dice, isFleet }: Draw, { parts, nodes, odd }: Setting): Action {
  const servers = parts.filter(({ kind }) => kind === 'server').map(({ key }) => key)
  const node = dice.of([...nodes, ...Object.keys(odd)])
  const forS = dice.of([3, 20, 90, 300])
  return dice.of<Action>([
    ...(['cut', 'off', 'off', 'drain', 'pause'] as const).map((verb) => ({ do: verb, node, forS })),
    ...(['leader', 'agents', 'join'] as const).map((verb) => ({ do: verb })),
    { do: 'blackout', forS },
    { do: 'crash', key: dice.of(servers), node },
    isFleet
      ? { do: 'replace', node: dice.of(nodes.slice(1)) }
      : { do: 'scale', key: dice.of(servers.slice(1)), replicas: dice.whole(1, 3) },
  ])
}
