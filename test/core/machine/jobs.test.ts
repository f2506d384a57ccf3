// Tests jobs in virtual time: concurrency, failures, repeated runs and schedules.

import t from 'tap'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import { parseTime } from '../../../core/base/time.ts'
import type { Service, ServiceMode, ServiceSpec } from '../../../core/object/service.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { SmallCluster } from './support/small-cluster.ts'

type SpecChange = Partial<Omit<ServiceSpec, 'task'>> & { task?: Partial<ServiceSpec['task']> }

function job(image: string, mode: ServiceMode, more: SpecChange = {}): ServiceSpec {
  const { task, ...rest } = more
  const template = { container: { image }, networks: [], forceUpdate: 0, ...task }
  return { name: 'job', labels: {}, mode, ...rest, task: template }
}

function times(totalCompletions: number, maxConcurrent = totalCompletions): ServiceMode {
  return { type: 'replicated-job', totalCompletions, maxConcurrent }
}

function create(cluster: SmallCluster, spec: ServiceSpec): ServiceId {
  return asId<ServiceId>(cluster.submit({ type: 'service.create', spec }).id)
}

function service(cluster: SmallCluster, id: ServiceId): Service {
  const found = cluster.view.get('service', id)
  if (found === undefined) throw new Error('no service')
  return found
}

function update(cluster: SmallCluster, id: ServiceId, spec: ServiceSpec): void {
  const { version } = service(cluster, id)
  cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
}

/** Returns "running/desired (completed)", as counted by `service ls`. */
function counts(cluster: SmallCluster, id: ServiceId): string {
  const { running, desired, completed } = countTasks(cluster.view, service(cluster, id))
  return `${running}/${desired} (${completed})`
}

/**
 * Returns a line such as "2 complete/complete" for each task of the current iteration, sorted by
 * slot and then newest first.
 */
function lines(cluster: SmallCluster, id: ServiceId): string[] {
  const { iteration } = service(cluster, id).job ?? {}
  return [...cluster.view.tasksOfService(id)]
    .filter((task) => task.jobIteration === iteration)
    .sort((a, b) => a.slot - b.slot || b.createdAtMs - a.createdAtMs)
    .map((task) => `${task.slot || task.nodeId} ${task.desiredState}/${task.status.state}`)
}

t.test('a job runs up to its concurrency limit until all tasks have completed', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, job('done:1000', times(5, 2)))
  cluster.advance(1_000)
  t.equal(counts(cluster, id), '2/2 (0)')
  cluster.advance(1_500)
  t.equal(counts(cluster, id), '2/2 (2)')
  cluster.advance(60_000)
  t.equal(counts(cluster, id), '0/2 (5)')
  t.same(
    lines(cluster, id),
    [1, 2, 3, 4, 5].map((slot) => `${slot} complete/complete`),
  )
  t.equal(cluster.worker('n1').startCount, 5, 'no extra task is started')
})

t.test(
  'a failed task is restarted according to its policy, and a completed task is never restarted',
  async (t) => {
    const rows = [
      { restart: { condition: 'any', maxAttempts: 2, delayNs: 0 }, image: 'crash:100', starts: 3 },
      { restart: { condition: 'none' }, image: 'crash:100', starts: 1 },
      { restart: { condition: 'on-failure', maxAttempts: 1 }, image: 'crash:100', starts: 2 },
      { restart: { condition: 'any' }, image: 'done:100', starts: 1 },
    ] as const
    for (const { restart, image, starts } of rows) {
      const cluster = new SmallCluster()
      const id = create(cluster, job(image, times(1), { task: { restart } }))
      cluster.advance(100_000)
      t.equal(cluster.worker('n1').startCount, starts, JSON.stringify(restart))
      t.equal(counts(cluster, id), `0/1 (${image === 'done:100' ? 1 : 0})`)
    }
  },
)

t.test('a task that has failed permanently lets the next task start', async (t) => {
  const cluster = new SmallCluster()
  const restart = { condition: 'none' } as const
  const id = create(cluster, job('crash:100', times(3, 1), { task: { restart } }))
  cluster.advance(10_000)
  t.same(lines(cluster, id), ['1 shutdown/failed', '2 shutdown/failed', '3 shutdown/failed'])
})

t.test('an update runs the job again unless it changes only labels', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, job('done:100', times(2)))
  cluster.advance(2_000)
  t.equal(counts(cluster, id), '0/2 (2)')
  update(cluster, id, job('done:100', times(2), { labels: { owner: 'us' } }))
  cluster.advance(2_000)
  t.equal(service(cluster, id).job?.iteration, 0)
  t.equal(cluster.worker('n1').startCount, 2)
  update(
    cluster,
    id,
    job('done:100', times(2), { labels: { owner: 'us' }, task: { forceUpdate: 1 } }),
  )
  t.equal(service(cluster, id).job?.iteration, 1)
  t.equal(service(cluster, id).job?.lastExecutionMs, cluster.nowMs)
  t.equal(counts(cluster, id), '0/2 (0)')
  cluster.advance(2_000)
  t.equal(counts(cluster, id), '0/2 (2)')
  t.equal(cluster.worker('n1').startCount, 4)
  t.equal(service(cluster, id).updateStatus, undefined)
})

t.test('a task of an earlier iteration is stopped before its slot is reused', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, job('done:60000', times(2)))
  cluster.advance(2_000)
  update(cluster, id, job('done:60000', times(1), { task: { forceUpdate: 1 } }))
  cluster.advance(150)
  const running = [...cluster.worker('n1').containers.values()].filter(
    ({ state }) => state === 'running',
  )
  t.equal(running.length, 2, 'the old tasks are still stopping')
  t.equal(cluster.worker('n1').startCount, 2)
  cluster.advance(3_000)
  t.same(lines(cluster, id), ['1 complete/running'])
  t.equal(cluster.worker('n1').startCount, 3)
  t.equal(counts(cluster, id), '1/1 (0)')
})

t.test(
  'a global job completes once on every node, including a node that joins later',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.startWorker('n2')
    const id = create(cluster, job('done:100', { type: 'global-job' }))
    cluster.advance(3_000)
    t.same(lines(cluster, id).sort(), ['n1 complete/complete', 'n2 complete/complete'])
    t.equal(counts(cluster, id), '0/0 (2)')
    cluster.startWorker('n3')
    cluster.advance(3_000)
    t.equal(counts(cluster, id), '0/0 (3)')
  },
)

t.test(
  'a task of a lost node is replaced, and counts only once if it also completed',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.startWorker('n2')
    const id = create(cluster, job('done:8000', times(2)))
    cluster.advance(1_000)
    cluster.cut('n2')
    cluster.advance(5_000)
    t.same(
      lines(cluster, id),
      ['1 complete/running', '2 complete/running', '2 shutdown/orphaned'].sort(),
    )
    cluster.advance(4_000)
    cluster.repair('n2')
    cluster.advance(20_000)
    t.equal(counts(cluster, id), '0/2 (2)')
  },
)

t.test('a scheduled job runs at its scheduled times, and its runs never overlap', async (t) => {
  const cluster = new SmallCluster()
  // Advance to 00:17 on 1 January 1970.
  cluster.advance((parseTime('1970-01-01T00:17:00Z') ?? 0) - cluster.nowMs)
  const labels = { 'skep.schedule': '*/10 * * * *' }
  const id = create(cluster, job('done:60000', times(1), { labels }))
  t.equal(service(cluster, id).job?.nextRunMs, parseTime('1970-01-01T00:20:00Z'))
  cluster.advance(170_000)
  t.equal(cluster.worker('n1').startCount, 0, 'the job does not run when it is created')
  cluster.advance(12_000)
  t.equal(counts(cluster, id), '1/1 (0)')
  t.equal(service(cluster, id).job?.lastExecutionMs, parseTime('1970-01-01T00:20:00Z'))
  cluster.advance(100_000)
  t.equal(counts(cluster, id), '0/1 (1)')
  t.same(lines(cluster, id), ['1 complete/complete'])
  cluster.advance(500_000)
  t.equal(cluster.worker('n1').startCount, 2)
  t.equal(service(cluster, id).job?.iteration, 1)
  // This run takes longer than the interval between two runs.
  update(cluster, id, job('done:900000', times(1), { labels }))
  cluster.advance(600_000)
  t.equal(cluster.worker('n1').startCount, 3, 'the new spec applies to the next run')
  cluster.advance(600_000)
  t.equal(cluster.worker('n1').startCount, 3, 'the following run waits')
  cluster.advance(400_000)
  t.equal(cluster.worker('n1').startCount, 4, 'the delayed run starts afterwards')
  update(cluster, id, job('done:900000', times(1), { labels, task: { forceUpdate: 1 } }))
  cluster.advance(2_000)
  t.equal(cluster.worker('n1').startCount, 5, 'a forced update does not wait')
})

t.test('a schedule follows its time zone as long as the leader knows that zone', async (t) => {
  const cluster = new SmallCluster()
  const daily = (zone: string): ServiceSpec =>
    job('done:1000', times(1), { labels: { 'skep.schedule': `TZ=${zone} 0 7 * * *` } })
  t.throws(() => create(cluster, daily('Asia/Katmandoo')), {
    message:
      'label skep.schedule: unknown time zone "Asia/Katmandoo": use a name such as TZ=Europe/Berlin, or an offset from UTC such as TZ=+02:00',
  })
  t.equal(cluster.view.cluster()?.stateLevel, undefined)
  const id = create(cluster, daily('Asia/Kathmandu'))
  t.equal(
    cluster.view.cluster()?.stateLevel,
    2,
    'an older manager would treat the schedule as damaged data',
  )
  t.equal(service(cluster, id).job?.nextRunMs, parseTime('1970-01-01T01:15:00Z'))
  cluster.zones.clear()
  cluster.advance(2 * 3_600_000)
  t.equal(cluster.worker('n1').startCount, 0)
  cluster.zones.set('Asia/Kathmandu', 20_700_000)
  cluster.changeLeader()
  cluster.advance(1_000)
  t.equal(cluster.worker('n1').startCount, 1, 'a leader that knows the zone resumes the schedule')
  t.equal(service(cluster, id).job?.nextRunMs, parseTime('1970-01-02T01:15:00Z'))
})
