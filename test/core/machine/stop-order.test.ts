// Tests in virtual time that removed services, and the tasks of a machine that shuts down, stop in
// reverse dependency order.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId, type ServiceId, type TaskId } from '../../../core/base/id.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import { planShutdown } from '../../../core/machine/task-order.ts'
import { lingerMsMax, type Task } from '../../../core/object/task.ts'
import { create, open, service } from './support/one-service.ts'

/** Runs web -> api -> db, with api on n3 and the others on n2. web and api take 5 s to stop. */
function openStack({ stack = 'shop', webImage = 'busy:5000', isApiJob = false } = {}) {
  const cluster = open('n2', 'n3')
  const driver = { name: 'overlay', options: {} }
  const ipam = { driver: { name: 'default', options: {} }, configs: [] }
  const flags = { ipv6: false, internal: false, attachable: false, ingress: false }
  const spec = { name: 'net', labels: {}, driver, ipam, ...flags }
  const networkId = asId<NetworkId>(cluster.submit({ type: 'network.create', spec }).id)
  const make = (name: string, image: string, node: string, dependsOn = ''): ServiceId =>
    create(cluster, {
      name,
      labels: {
        'skep.depends-on': dependsOn,
        ...(stack === '' ? {} : { 'com.docker.stack.namespace': stack }),
      },
      mode: image.startsWith('done')
        ? { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 }
        : { type: 'replicated', replicas: 1 },
      task: {
        container: { image },
        networks: [{ target: networkId, aliases: [`my-${name}`] }],
        placement: { constraints: [`node.hostname==${node}`] },
        forceUpdate: 0,
      },
    })
  const ids = {
    db: make('db', 'good', 'n2'),
    api: make('api', isApiJob ? 'done:100' : 'busy:5000', 'n3', 'db'),
    web: make('web', webImage, 'n2', isApiJob ? 'api:completed' : 'api:healthy'),
  }
  cluster.advance(10_000)
  const remove = (...names: readonly (keyof typeof ids)[]): void => {
    for (const name of names) {
      cluster.submit({ type: 'service.remove', id: ids[name] })
      cluster.advance(400)
    }
  }
  const runningAfter = (ms: number): string => {
    cluster.advance(ms)
    return ['n2', 'n3']
      .flatMap((node) => [...cluster.worker(node).containers.values()])
      .flatMap(({ task, state }) => (state === 'running' ? task.serviceName : []))
      .sort()
      .join()
  }
  return { cluster, networkId, ids, remove, runningAfter }
}

t.test('services stop in reverse order, in whichever order they are removed', async (t) => {
  for (const names of [
    ['web', 'api', 'db'],
    ['db', 'api', 'web'],
  ] as const) {
    const { cluster, networkId, remove, runningAfter } = openStack()
    remove(...names)
    cluster.submit({ type: 'network.remove', id: networkId })
    t.same([3_500, 3_000, 5_000].map(runningAfter), ['api,db,web', 'api,db', ''], names.join())
    t.same(cluster.view.all('task'), [])
  }
})

t.test('the order holds across a finished job', async (t) => {
  for (const order of ['web api db', 'api db web', 'db api web', 'api web db', 'db web api']) {
    const { cluster, networkId, remove, runningAfter } = openStack({ isApiJob: true })
    remove(...order.split(' '))
    cluster.submit({ type: 'network.remove', id: networkId })
    t.same([3_000, 4_000].map(runningAfter), ['db,web', ''], order)
    t.same(cluster.view.all('task'), [])
  }
})

t.test('a lingering task keeps its names and its virtual IP on all nodes', async (t) => {
  const { cluster, networkId, ids, remove, runningAfter } = openStack()
  const [vip] = service(cluster, ids.db).endpoint.virtualIps
  remove('db', 'api', 'web')
  cluster.changeLeader()
  t.equal(runningAfter(5_000), 'api,db')
  for (const node of ['n2', 'n3']) {
    const { services, endpoints } = present(
      cluster.worker(node).overlay.networks.get(networkId),
      '',
    )
    t.match(services.get(ids.db), { aliases: ['my-db'], vips: [vip?.address.split('/')[0]] })
    t.match(services.get(ids.api), { stack: 'shop' }, 'the stopping dependent knows its stack')
    t.notOk(services.has(ids.web))
    const serving = [...endpoints.values()].filter(({ isServing }) => isServing)
    t.same(
      serving.map(({ serviceId }) => serviceId),
      [ids.db],
    )
  }
  t.equal(runningAfter(6_000), '')
})

t.test('a dependency that is removed alone waits briefly, and only in a stack', async (t) => {
  const inStack = openStack()
  inStack.remove('db')
  t.same([2_000, 1_500].map(inStack.runningAfter), ['api,db,web', 'api,web'])
  const plain = openStack({ stack: '' })
  plain.remove('db')
  t.equal(plain.runningAfter(0), 'api,web')
})

t.test('a dependent that does not stop delays its dependencies for a limited time', async (t) => {
  const { remove, runningAfter } = openStack({ webImage: 'busy:9000000' })
  remove('web', 'api', 'db')
  t.same([38_000, 10_000].map(runningAfter), ['api,db,web', 'web'])
})

t.test('a lost node ends the waiting on both sides', async (t) => {
  const { cluster, remove, runningAfter } = openStack({ webImage: 'busy:9000000' })
  remove('web', 'api', 'db')
  cluster.cut('n3')
  t.equal(runningAfter(12_000), 'web')
})

t.test(
  'a node stops a lingering task automatically if the leader never ends the wait',
  async (t) => {
    const { cluster, ids } = openStack()
    const { machine } = cluster.worker('n2')
    const [db] = cluster.view.tasksOfService(ids.db) as [Task]
    const linger = { sinceMs: 0, dependents: [], virtualIps: [] }
    const tasks = [{ ...db, desiredState: 'remove', linger } as const]
    const rest = { removed: [], files: [], removedFiles: [] }
    const changes = { isComplete: false, overlay: noOverlayChange, mesh: noMeshChange }
    const { nowMs } = cluster
    const assignments = { tasks, ...rest, ...changes }
    const isStop = ({ type }: { readonly type: string }): boolean => type === 'run'
    t.notOk(machine.step({ type: 'assigned', nowMs, assignments }).some(isStop))
    t.equal(machine.wakeAtMs, nowMs + lingerMsMax)
    t.ok(machine.step({ type: 'ticked', nowMs: nowMs + lingerMsMax }).some(isStop))
  },
)

t.test('a shutdown waits for dependents, but leaves each task its grace period', async (t) => {
  const { cluster } = openStack()
  const [model] = cluster.view.all('task') as [Task]
  const task = (name: string, dependsOn: string, graceSeconds: number): Task => ({
    ...model,
    id: asId<TaskId>(name),
    serviceName: name,
    serviceLabels: { 'skep.depends-on': dependsOn },
    spec: { ...model.spec, container: { image: 'a', stopGraceNs: graceSeconds * 1e9 } },
  })
  const plan = (...tasks: readonly Task[]): readonly string[] =>
    [...planShutdown(tasks)].map(([id, turn]) => `${id} ${turn.after} ${turn.waitMsMax}`).sort()
  const [web, job] = [task('web', 'api,job:completed', 10), task('job', '', 10)]
  t.same(plan(task('db', '', 60), task('api', 'db', 20), web, job), [
    'api web 15000',
    'db api 40000',
  ])
  t.same(plan(task('db', '', 590), task('api', 'db', 20)), ['db api 10000'])
  t.same(plan(task('db', '', 900), task('api', 'db', 20)), [])
  t.same(plan(task('a', 'b', 1), task('b', 'a', 1)), ['a b 12000', 'b a 6000'])
})
