// Tests how a node starts a project after a power failure: web -> migrate (a job) -> db.

import t from 'tap'
import { planShutdown } from '../../../core/machine/task-order.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { networkSpec } from '../command/access/support.ts'
import { create, spec, update } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

function onBox(name: string, image: string, dependsOn = ''): ServiceSpec {
  const labels = { 'skep.depends-on': dependsOn, 'io.skep.stack.each-node': 'true' }
  const mode = { type: name === 'migrate' ? 'global-job' : 'global' } as const
  return spec(image, { placement: { constraints: ['node.id==box'] } }, { name, labels, mode })
}

function deploy(...specs: ServiceSpec[]): SmallCluster {
  const cluster = new SmallCluster()
  cluster.plugins = reportedFeatures('docker')
  cluster.startWorker('box')
  for (const each of specs) create(cluster, each)
  cluster.advance(300_000)
  return cluster
}

function project(dependsOn = 'migrate:completed'): ServiceSpec[] {
  const job = onBox('migrate', 'done:500', 'db:healthy')
  return [onBox('db', 'well:100000'), job, onBox('web', 'good', dependsOn)]
}

function reboot(cluster: SmallCluster, { isOffline = true } = {}): void {
  if (isOffline) cluster.cut('box')
  cluster.restart('box', { isReboot: true, cause: 'machine' })
}

function runningAfter(cluster: SmallCluster, ms: number): readonly string[] {
  cluster.advance(ms)
  return [...cluster.worker('box').containers.values()]
    .flatMap(({ task, state }) => (state === 'running' ? task.serviceName : []))
    .sort()
}

for (const isOffline of [true, false]) {
  t.test(
    `the order passes through a completed job, ${isOffline ? 'offline' : 'online'}`,
    async (t) => {
      const cluster = deploy(...project(), onBox('proxy', 'good', 'web'))
      reboot(cluster, { isOffline })
      t.same(runningAfter(cluster, 95_000), ['db'])
      t.same(runningAfter(cluster, 15_000), ['db', 'proxy', 'web'])
      if (isOffline) cluster.repair('box')
      cluster.advance(120_000)
      t.equal(cluster.worker('box').startCount, 4 + 3, 'only the services restarted, and only once')
    },
  )
}

t.test('a shutdown stops the application before the database behind its job', async (t) => {
  const { machine } = deploy(...project()).worker('box')
  const [db, web] = ['db', 'web'].map((name) =>
    machine.tasks().find((it) => it.serviceName === name),
  )
  const turns = planShutdown(
    machine.running().map(({ task }) => task),
    machine.tasks(),
  )
  t.match([...turns], [[db?.id, { after: [web?.id] }]])
})

t.test('a project on each node does not wait for other nodes to boot', async (t) => {
  const cluster = deploy(onBox('web', 'good', 'cache:healthy:optional'))
  reboot(cluster)
  t.same(runningAfter(cluster, 7_000), ['web'])
})

t.test('a completed job does not run again, even if its container is gone', async (t) => {
  const cluster = deploy(onBox('migrate', 'done:5000'))
  cluster.worker('box').containers.clear()
  reboot(cluster)
  cluster.advance(60_000)
  t.equal(cluster.worker('box').startCount, 1)
})

t.test('a task that takes over without a manager gets the endpoint of its slot', async (t) => {
  const cluster = deploy()
  const { id: target } = cluster.submit({ type: 'network.create', spec: networkSpec('net') })
  const db = (image: string): ServiceSpec => {
    const base = onBox('db', image)
    return { ...base, task: { ...base.task, networks: [{ target, aliases: [] }] } }
  }
  const id = create(cluster, db('busy:8000'))
  cluster.advance(30_000)
  update(cluster, id, db('good'))
  cluster.advance(3_000)
  for (const interrupt of [
    () => cluster.cut('box'),
    () => reboot(cluster),
    () => cluster.repair('box'),
  ]) {
    interrupt()
    t.same(runningAfter(cluster, 60_000), ['db'])
    const { overlay, machine } = cluster.worker('box')
    const endpoints = [...overlay.networks.values()].flatMap((it) => [...it.endpoints.values()])
    t.same(
      endpoints.map((it) => [it.id, it.isServing]),
      [[machine.running()[0]?.task.id, true]],
    )
  }
})
