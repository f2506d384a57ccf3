// Tests which sharing of a directory a node accepts, and which containers it reports and stops.

import t from 'tap'
import { asId, type TaskId } from '../../../core/base/id.ts'
import {
  findSecondWriters,
  isSuperseded,
  mayBeRival,
  type RunningContainer,
  rivalWait,
} from '../../../core/machine/second-writers.ts'
import { exited, newDriver, type TaskDriver } from '../../../core/machine/task-driver.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { type Task, taskName } from '../../../core/object/task.ts'
import { hostPathsLabel, pinLabel, sharedVolumesLabel } from '../../../core/object/volume/volume.ts'
import { trialTask } from '../../../core/schedule/placement-check.ts'

interface Plan {
  readonly stack?: string
  readonly key?: string
  readonly image?: string
  readonly source?: string
  readonly env?: readonly string[]
  readonly labels?: Labels
  readonly task?: Partial<Task>
}

/** Returns a running task that writes to ./pg of its project, unless the plan says otherwise. */
function running(id: string, plan: Plan = {}): TaskDriver {
  const { stack = id, key = 'db', image = 'postgres:17', source = `/${id}/pg`, env = [] } = plan
  const paths = JSON.stringify({ paths: { pg: source } })
  const task = trialTask({
    name: `${stack}_${key}`,
    labels: {
      [namespaceLabel]: stack,
      [hostPathsLabel]: paths,
      [pinLabel]: 'true',
      ...plan.labels,
    },
    mode: { type: 'replicated', replicas: 1 },
    task: {
      container: { image, env, mounts: [{ type: 'bind', source, target: '/pg' }] },
      networks: [],
      forceUpdate: 0,
    },
  })
  const started = {
    container: { id, pid: 7, exitCode: 0 },
    ports: [],
    addresses: [],
    hasHealthCheck: false,
  }
  return { ...newDriver({ ...task, id: asId<TaskId>(id), ...plan.task }), isSeen: true, started }
}

const sourceOf = ({ task }: TaskDriver): string => task.spec.container.mounts?.[0]?.source ?? ''

t.test('a task waits only for sharing that nobody has asked for', async (t) => {
  const outside = { labels: { [hostPathsLabel]: '{}' } }
  const shared = { labels: { [sharedVolumesLabel]: 'true' } }
  const ending = { task: { desiredState: 'remove' } } as const
  const another = { key: 'tv', image: 'jellyfin' }
  const cases: readonly [string, Plan, Plan & { isMoved?: true }, string?][] = [
    ['the same project', {}, {}, 'removal'],
    ['a project that builds its image', { image: 'ledger-db' }, { image: 'books-db' }, 'removal'],
    ['another service of a renamed project', another, { isMoved: true }, 'removal'],
    ['two projects with a link to one directory', another, {}],
    ['the same service on a host path', outside, outside, 'removal'],
    ['two configurations on a host path', { ...outside, env: ['A=1'] }, outside],
    ['one stack', { stack: 'books', key: 'jobs' }, { isMoved: true }],
    ['one name, which the leader has accepted', { source: '/books/pg' }, {}],
    ['one name, while the old stack is stopping', { source: '/books/pg' }, ending, 'stop'],
    ['any writer that is stopping', another, ending, 'stop'],
    ['the label on the starting task', shared, {}],
    ['the label on the running task', {}, shared],
    ['a running job', {}, { task: { jobIteration: 0 } }],
  ]
  for (const [name, ownPlan, otherPlan, expected] of cases) {
    const [own, other] = [running('ledger', ownPlan), running('books', otherPlan)]
    const meeting = {
      source: sourceOf(own),
      otherSource: sourceOf(other),
      isMoved: otherPlan.isMoved === true,
    }
    const wait = mayBeRival(own.task, other) ? rivalWait(own.task, other, meeting) : undefined
    t.equal(wait?.type, expected, name)
  }
})

function containerOf(driver: TaskDriver): RunningContainer {
  const { id, serviceName } = driver.task
  const writes = [{ source: sourceOf(driver), place: '8:1 /pg' }]
  return {
    id,
    name: taskName(driver.task),
    taskId: id,
    serviceName,
    image: 'postgres:17',
    command: 'postgres',
    writes,
  }
}

const driversOf = (...all: readonly TaskDriver[]) =>
  new Map(all.map((each) => [each.task.id, each]))
const live = running('books')
const old = exited(running('old', { stack: 'books' }), { exitCode: 0, isOomKilled: false }, 1)
const copy = { ...containerOf(live), id: 'copy', name: 'copy' }

t.test('a second server is reported, and a backup tool is not', async (t) => {
  const twin = running('ledger')
  const foreign = { ...copy, taskId: undefined, serviceName: '' }
  const cases: readonly [RunningContainer, ...string[]][] = [
    [containerOf(old), 'stray'],
    [copy, 'stray'],
    [containerOf(twin), 'project'],
    [{ ...foreign, image: 'postgres:18', command: 'postgres -c fsync=off' }, 'foreign'],
    [{ ...foreign, command: 'pg_dump' }],
    [{ ...foreign, image: 'restic' }],
    [{ ...foreign, writes: [{ source: '/books/pg', place: '8:1 /new' }] }],
  ]
  for (const [container, ...types] of cases) {
    const found = findSecondWriters([containerOf(live), container], driversOf(live, old, twin))
    t.same(
      found.map(({ report }) => report.type),
      types,
    )
  }
})

t.test('a stray container is stopped only if a task takes its place', async (t) => {
  t.ok(isSuperseded(containerOf(old), driversOf(live, old)))
  t.ok(isSuperseded(copy, driversOf(live)))
  t.notOk(isSuperseded(containerOf(old), driversOf(old)), 'the only instance')
  t.notOk(isSuperseded({ ...copy, writes: [] }, driversOf(live)), 'labels from an image')
  t.notOk(isSuperseded(copy, driversOf({ ...live, isUnassigned: true })), 'a task that must end')
})
