// Checks, for generated clusters, that no condition and no pending reason offers a command that
// loses data as its first advice.

import { ok } from 'node:assert/strict'
import t from 'tap'
import { asId, type NodeId, type VolumeId } from '../../../core/base/id.ts'
import { dayMs } from '../../../core/base/time.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Volume } from '../../../core/object/volume/volume.ts'
import { scheduleTasks } from '../../../core/schedule/scheduler.ts'
import { joinChoices } from '../../../core/status/choices.ts'
import type { StatusContext } from '../../../core/status/condition.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { Store } from '../../../core/store/store.ts'
import { fc } from '../../support/fast-check.ts'
import {
  cluster,
  downFor,
  manager,
  nowMs,
  service,
  task,
  viewOf,
  withHostAccess,
  worker,
} from './objects.ts'

/** The commands that may be suggested without a warning. A new suggestion must be added here. */
const safeCommand =
  /^(agent node exec \S+ |ssh \S+ )?(du |agent (--host \S+ )?)(-xh|info|status|unlock|image ls|reconnect|recover --dry-run|backup cluster-[\d-]+\.backup|service (logs|ps|rollback|update)|node update|volume mv(?! --force))( |$)/

/** A node chooses its own name. */
const oddName = 'x;id'

function checkQuotes(command = ''): void {
  ok(!command.replace(/'[^']*'/g, '').includes(oddName), command)
}

/** Requires safe advice, then a precondition, then the loss in capitals, before any other command. */
function checkText(text: string): number {
  for (const [, command] of text.matchAll(/"((?:agent|ssh) [^"]*)"/g)) checkQuotes(command)
  const unsafe = [...text.matchAll(/"((?:agent|ssh) [^"]*)"/g)].filter(
    ([, command = '']) => !safeCommand.test(command) && !/^agent (init|join)\b/.test(command),
  )
  for (const { index } of unsafe) {
    const order =
      /(automatically|To keep the data|Copy the data|Free up).*\. If .*\b(WITHOUT|DELETE) /
    ok(order.test(text.slice(0, index)), text)
  }
  return unsafe.length
}

function volume(name: string, nodeIds: readonly string[], isUnclaimed = false): Volume {
  const places = nodeIds.map((id, at) => ({
    nodeId: asId<NodeId>(id),
    slots: at === 0 && !isUnclaimed ? ['db.1'] : [],
    isMade: true,
    ...(isUnclaimed ? { isUnclaimed } : {}),
  }))
  const times = { version: 1, createdAtMs: 0, updatedAtMs: 0 }
  return { kind: 'volume', id: asId<VolumeId>(name), name, places, ...times }
}

function database(volumes: readonly string[], constraints: readonly string[] = []) {
  const mounts = volumes.map((source) => ({
    type: 'volume' as const,
    source,
    target: `/${source}`,
  }))
  return service('db', { container: { image: 'db:1', mounts }, placement: { constraints } })
}

const plan = fc.constantFrom(
  {},
  downFor(1),
  { status: { state: 'down', message: 'no engine' } } as const,
  { spec: { availability: 'drain' } } as const,
  { says: { fullDisk: { percent: 99, freeBytes: 1 } } },
  { says: { ...withHostAccess, fullDisk: { percent: 99, freeBytes: 1 } } },
)
const places = fc.shuffledSubarray(['n1', 'n2', 'n3', 'removed'], { minLength: 1, maxLength: 2 })
const scenario = fc.record({
  plans: fc.tuple(plan, plan, plan),
  volumes: fc.array(places, { minLength: 1, maxLength: 2 }),
  isUnclaimed: fc.boolean(),
  constraints: fc.subarray(['node.hostname!=n1', 'node.hostname!=n2']),
  failure: fc.constantFrom('failed' as const, 'rejected' as const, 'orphaned' as const),
  circumstances: fc.constantFrom<Partial<StatusContext>>(
    {},
    { silentManagers: new Map([[asId<NodeId>('n2'), nowMs]]) },
    { leaderlessSinceMs: nowMs, silentManagers: new Map([[asId<NodeId>('n2'), nowMs]]) },
    { alone: { type: 'locked', sinceMs: nowMs } },
    { alone: { type: 'outside', sinceMs: nowMs } },
  ),
})

t.test(
  'a destructive command comes only after safe advice, a precondition and the loss',
  async (t) => {
    let warnedCount = 0
    const property = fc.property(scenario, (given) => {
      const volumes = given.volumes.map((ids, at) => volume(`v${at}`, ids, given.isUnclaimed))
      const db = database(
        volumes.map(({ name }) => name),
        given.constraints,
      )
      const once = service('once', { restart: { condition: 'none' } })
      const objects: readonly ClusterObject[] = [
        cluster({ stateLevel: 2, lastBackupMs: nowMs - 40 * dayMs }),
        ...given.plans.map((each, at) =>
          (at < 2 ? manager : worker)(
            `n${at + 1}`,
            at === 0 ? each : { ...each, says: { ...each.says, hostname: `${oddName}${at}` } },
          ),
        ),
        ...[...volumes, db, task(db, { state: 'pending' })],
        ...[once, task(once, { state: given.failure }, { desiredState: 'shutdown' })],
      ]
      const store = new Store()
      store.restore(1, objects)
      const draft = store.draft({ index: 2, nowMs })
      scheduleTasks(draft)
      for (const { status } of draft.all('task')) warnedCount += checkText(status.error ?? '')
      for (const each of conditionsOf(draft, { nowMs, ...given.circumstances }).conditions) {
        ok(each.command === undefined || safeCommand.test(each.command), each.command)
        checkQuotes(each.command)
        for (const { message } of [each, ...each.follows]) checkText(message)
        checkText(joinChoices(each.help ?? ''))
      }
    })
    fc.assert(property, { numRuns: 500 })
    t.ok(warnedCount > 50, 'destructive commands did occur')
  },
)

t.test('the advice that an older leader has stored is replaced with safe advice', async (t) => {
  const db = database(['data'])
  const error =
    'waits for n3 (down), which has volume data; "agent volume rm -f data" gives it up and starts empty'
  const nodes = [manager('n1'), worker('n3', downFor(1))]
  const view = viewOf([...nodes, volume('data', ['n3']), db, task(db, { state: 'pending', error })])
  t.equal(
    conditionsOf(view, { nowMs }).conditions[0]?.follows[0]?.message,
    'db.1 is waiting for n3 (down), which stores its volume data. The task starts automatically when n3 rejoins. If n3 is permanently lost, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f data".',
  )
})
