// Tests which container the socket finds for a `container_name` that has other meanings.

import t from 'tap'
import { createNameService, type NameService } from '../../../../agent/manager/name-service.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { Task } from '../../../../core/object/task.ts'
import { isNameTaken, taskOfContainerName } from '../../../../core/store/container-names.ts'
import { nodeIdOf } from '../../../support/cluster-keys.ts'
import { openNamedCluster } from '../named-cluster.ts'

const { api, create, standalone, taskOf } = await openNamedCluster(t)
await create('blog_db', 'postgres')
await create('blog_web', 'blog_web')
await create('blog_idle', 'sleeper', 0)
const db = taskOf('blog_db')

t.test('a container_name is used only if the name has no other meaning', async (t) => {
  const Labels = { 'com.docker.stack.namespace': 'blog' }
  const secret = await api.json('POST', '/secrets/create', {
    Name: 'blog_key',
    Labels,
    Data: 'eA==',
  })
  const containerId = db.status.container?.id ?? ''
  standalone.push('plain')
  const rows: readonly (readonly [name: string, found: string | number])[] = [
    ['free', 'tool_x'],
    ['blog_db.example.com', 'tool_x'],
    ['plain', 'plain'],
    ['blog_web', 'blog_web'],
    [`blog_db.1.${db.id}`, 'blog_db'],
    [containerId.slice(0, 13), 'blog_db'],
    ...['blog_db', 'blog_db.1', 'blog_idle', 'blog_idle.7', 'blog_key', '0123456789ab'].map(
      (name) => [name, 404] as const,
    ),
    ...[db.id, db.serviceId, db.nodeId, secret.ID].flatMap(
      (id) =>
        [
          [id, 404],
          [id.slice(0, 12), 404],
          [id.slice(0, 5), 409],
        ] as const,
    ),
    [containerId.slice(0, 11), 409],
    ['0fff', 409],
    ['postgres', 409],
    ['sleeper', 409],
  ]
  for (const [name, found] of rows) {
    await create('tool_x', name)
    const { status, body } = await api.ask('GET', `/containers/${name}/json`)
    t.equal(status === 200 ? /\w+/.exec(JSON.parse(body).Name)?.[0] : status, found, name)
    await api.ask('DELETE', '/services/tool_x')
  }
  t.equal((await api.json('GET', '/containers/postgres/json')).Id, containerId)
})

t.test(
  'a container name selects the started task, and only of one replica and stack',
  async (t) => {
    const web = taskOf('blog_web')
    const ended: Task = { ...web, status: { ...web.status, state: 'failed' } }
    t.equal(taskOfContainerName('site', [db, ended], []), db)
    t.equal(taskOfContainerName('site', [ended], []), ended)
    for (const other of [web, { ...ended, serviceLabels: {} }]) {
      t.throws(() => taskOfContainerName('site', [db, other], []), { code: 'conflict' })
    }
  },
)

t.test('a worker learns only whether the names of its own tasks are taken', async (t) => {
  await create('tool_x', 'blog_idle')
  const { view } = api.backend.stale()
  const names = ['blog_idle', 'tool_x', 'sleeper', 'blog_web', 'postgres']
  t.strictSame(
    names.filter((name) => db.nodeId && isNameTaken(view, db.nodeId, name)),
    ['blog_idle'],
  )
  t.notOk(isNameTaken(view, nodeIdOf(2), 'blog_idle'))
})

t.test("a worker keeps its manager's last answer while it gets none", async (t) => {
  const answers = [undefined, true, undefined, false, undefined]
  const request = async (): Promise<unknown> => {
    const isTaken = answers.shift()
    if (isTaken === undefined) throw new CodedError('timeout', 'no answer')
    return { isTaken }
  }
  const names: NameService = createNameService({
    peers: { request },
    view: () => undefined,
    gateway: () => nodeIdOf(1),
    clock: { steadyMs: () => 0 },
  })
  for (const want of [false, true, true, false, false]) t.equal(await names.isTaken('db'), want)
})
