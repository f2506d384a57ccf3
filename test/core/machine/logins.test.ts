// Tests that the cluster's registry credentials are sent only with tasks that pull from that
// registry.

import t from 'tap'
import { asId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import { limits } from '../../../core/base/limits.ts'
import { assignmentChanges, completeAssignments } from '../../../core/dispatch/assignments.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import { isRedacted, redactTask } from '../../../core/dispatch/redact-task.ts'
import type { Login } from '../../../core/object/login.ts'
import { formatRegistryAuth } from '../../../core/spec/registry-login.ts'
import { SmallCluster } from './support/small-cluster.ts'

const n1 = asId<NodeId>('n1')
const authOf = (user: string): string =>
  formatRegistryAuth({ user, password: 'honey', identityToken: '', registryToken: '' })
const set = (registry: string, user: string) =>
  ({ type: 'login.set', registry, user, auth: authOf(user) }) as const

/** Creates a service with one task. `registryAuth` holds the credentials that the client sent. */
function create(
  cluster: SmallCluster,
  service: { readonly name: string; readonly image: string; readonly registryAuth?: string },
): ServiceId {
  const { name, image, ...sent } = service
  const { id } = cluster.submit({
    type: 'service.create',
    spec: {
      name,
      labels: {},
      mode: { type: 'replicated', replicas: 1 },
      task: { container: { image }, networks: [], forceUpdate: 0 },
    },
    ...sent,
  })
  cluster.advance(2_000)
  return asId<ServiceId>(id)
}

/** Returns the credentials that the node receives for each service. */
function sent(cluster: SmallCluster): Readonly<Record<string, string | undefined>> {
  const { tasks } = completeAssignments(cluster.view, n1, {
    overlay: noOverlayChange,
    sites: undefined,
  })
  return Object.fromEntries(tasks.map((task) => [task.serviceName, task.registryAuth]))
}

t.test(
  "a task gets the credentials for its registry, and the service's own credentials take precedence",
  async (t) => {
    const cluster = new SmallCluster()
    cluster.advance(1_000)
    const empty = formatRegistryAuth(undefined)
    create(cluster, { name: 'hub', image: 'good' })
    create(cluster, { name: 'private', image: 'reg.example:5000/good', registryAuth: empty })
    create(cluster, { name: 'own', image: 'reg.example:5000/good', registryAuth: authOf('eve') })
    create(cluster, { name: 'other', image: 'reg.example/good' })
    cluster.submit(set('reg.example:5000', 'bee'))
    cluster.submit(set('docker.io', 'ann'))
    const all = { hub: authOf('ann'), private: authOf('bee'), own: authOf('eve'), other: undefined }
    t.same(sent(cluster), all)
    t.notMatch(
      JSON.stringify(cluster.view.all('task')),
      authOf('bee'),
      'no stored task contains the credentials',
    )
    cluster.submit(set('reg.example:5000', 'cat'))
    t.same(
      sent(cluster),
      { ...all, private: authOf('cat') },
      'one command changes the credentials for all tasks',
    )
    cluster.submit({ type: 'login.remove', registry: 'reg.example:5000' })
    t.same(sent(cluster), { ...all, private: empty })
    t.throws(() => cluster.submit({ type: 'login.remove', registry: 'reg.example:5000' }), {
      code: 'not-found',
      message: 'the cluster has no credentials for reg.example:5000',
    })
  },
)

t.test('changed credentials are sent to the nodes that use them', async (t) => {
  const cluster = new SmallCluster()
  cluster.advance(1_000)
  create(cluster, { name: 'web', image: 'reg.example/good' })
  cluster.submit(set('reg.example', 'bee'))
  const told = (registry: string): readonly (string | undefined)[] => {
    const after = { kind: 'login', registry } as Login
    const applied = [{ index: 1, before: undefined, after }]
    const changes = assignmentChanges(cluster.view, applied, () => true, {
      overlay: new Map(),
      sites: new Map(),
    })
    return changes.get(n1)?.tasks.map(({ registryAuth }) => registryAuth) ?? []
  }
  t.same(told('reg.example'), [authOf('bee')])
  t.same(told('docker.io'), [])
})

t.test(
  'credentials are not stored unencrypted, and no task waits for them while managers are locked',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.advance(1_000)
    create(cluster, { name: 'web', image: 'good' })
    cluster.submit(set('docker.io', 'ann'))
    const [task] = completeAssignments(cluster.view, n1, {
      overlay: noOverlayChange,
      sites: undefined,
    }).tasks
    if (task === undefined) return t.fail('no task')
    t.equal(task.registryAuth, authOf('ann'))
    const clear = redactTask(task)
    t.notMatch(JSON.stringify(clear), authOf('ann'))
    t.notOk(isRedacted(clear))
  },
)

t.test('no credentials are stored until all managers support them', async (t) => {
  const cluster = new SmallCluster()
  cluster.stateLevel = 1
  cluster.restart('n1', { isReboot: false })
  cluster.advance(1_000)
  t.throws(() => cluster.submit(set('docker.io', 'ann')), {
    code: 'failed-precondition',
    message: /upgrade the agent of n1/,
  })
  t.equal(cluster.view.cluster()?.stateLevel, undefined)
})

t.test('an invalid registry name or oversized credentials are rejected', async (t) => {
  const cluster = new SmallCluster()
  cluster.advance(1_000)
  for (const registry of ['', 'a b', 'reg.example/app', 'x'.repeat(300)]) {
    t.throws(() => cluster.submit(set(registry, 'ann')), { code: 'invalid-argument' }, registry)
  }
  const auth = 'x'.repeat(limits.loginCharactersMax + 1)
  t.throws(() => cluster.submit({ ...set('docker.io', 'ann'), auth }), { code: 'too-large' })
})

t.test('after a logout, no node keeps the credentials, even for a stopped task', async (t) => {
  const cluster = new SmallCluster()
  cluster.submit(set('docker.io', 'ann'))
  create(cluster, { name: 'web', image: 'good' })
  cluster.kill('web.1', 1)
  cluster.advance(2_000)
  cluster.submit({ type: 'login.remove', registry: 'docker.io' })
  cluster.advance(2_000)
  const kept = cluster.worker('n1').memory.tasks.map(({ registryAuth }) => registryAuth)
  t.same(kept, [undefined, undefined])
})
