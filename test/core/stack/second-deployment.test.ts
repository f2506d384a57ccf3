// A later deployment says what it changes, and keeps what the stack's data depends on.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { leftByStack } from '../../../core/command/volume/left-service.ts'
import { withContainer } from '../../../core/spec/same-service.ts'
import { withStop } from '../../../core/spec/stopped.ts'
import { findMovedDatabase, keepMajorVersion } from '../../../core/stack/major-versions.ts'
import { running } from '../machine/support/one-service.ts'
import { type Entry, pinned, type Services, Site, specOf } from './support/site.ts'

const schedule = { 'skep.backup.schedule': '0 3 * * *' }
const idsOf = (site: Site, key: string) =>
  running(site.cluster, site.service(key).id).map(({ id }) => id)
const announce = (site: Site, services: Services) => site.propose(services).plan.announce?.()

t.test(
  'a backup label on the container replaces no task, and a removed one ends the schedule',
  async (t) => {
    const site = new Site().settle({ db: { data: ['shop_db'] } })
    const ids = idsOf(site, 'db')
    site.settle({ db: { data: ['shop_db'], container: { labels: schedule } } })
    t.match([idsOf(site, 'db'), site.service('db').spec.labels], [ids, schedule])
    site.settle({ db: { data: ['shop_db'] } })
    t.same(
      [idsOf(site, 'db'), site.service('db').spec.labels['skep.backup.schedule']],
      [ids, undefined],
    )
  },
)

t.test("only an administrator's deployment lifts a backup label without a grant", async (t) => {
  const site = new Site().settle({ db: { data: ['shop_db'] } })
  const author = site.createKey()
  const files = (image: string) => ({
    db: { image, data: ['shop_db'], container: { labels: schedule } },
  })
  const isActive = () => site.service('db').spec.labels['skep.backup.schedule'] !== undefined
  t.match(site.deploy(files('good:2'), { author }).join(), /lacks a grant/)
  site.run(30).change('db', { labels: { team: 'x' } })
  t.notOk(isActive(), "an administrator's update does not activate the key's label")
  site.settle({ db: { image: 'good:3', data: ['shop_db'] } }).rollBack()
  t.notOk(isActive(), 'and neither does a rollback')
  t.notMatch(site.run(30).deploy(files('good:4')).join(), /grant/)
  t.ok(isActive())
  site.run(30).change('db', { labels: { team: 'y' } })
  t.ok(isActive(), 'an update keeps it')
  t.notMatch(site.run(30).deploy(files('good:5'), { author }).join(), /grant/)
  t.ok(isActive(), "and so does the key's next deployment")
})

t.test('a change by hand is named by its key in a Compose file', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  const { id, version, spec: old } = site.service('web')
  const spec = withContainer(
    { ...old, labels: { ...old.labels, team: 'x' } },
    { dir: '/a', args: ['b'], stopSignal: 'SIGINT' },
  )
  site.cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
  t.same(
    announce(site, { web: 'good:1' })
      ?.map((line) => line.split(': ')[1])
      .toSorted(),
    ['command', 'stop_signal', 'the label team', 'working_dir'],
  )
})

t.test('a plan names new images, lost addresses, and undone changes by hand', async (t) => {
  const web = (version: number): Entry => ({
    image: pinned('good:1', version),
    container: { env: ['A=1'] },
  })
  const site = new Site().settle({ web: web(1), db: 'good:1' })
  t.same(announce(site, { web: web(1), db: 'good:1' }), [])
  const { id, version, spec } = site.service('web')
  const task = {
    ...spec.task,
    container: { ...spec.task.container, env: ['A=1', 'PASSWORD=honey'] },
  }
  const ports = [{ protocol: 'tcp', targetPort: 80, publishedPort: 8080, mode: 'ingress' }] as const
  const labels = { ...spec.labels, 'skep.host': 'a.example:80' }
  const changed = {
    ...spec,
    labels,
    task,
    mode: { type: 'replicated', replicas: 3 },
    endpoint: { mode: 'vip', ports },
  } as const
  site.cluster.submit({ type: 'service.update', id, version, spec: changed, rollback: false })
  t.same(announce(site, { web: web(2), db: 'good:2' }), [
    'Service shop_web gets another image under the name good:1 (2aaaaaaaaaaa instead of 1aaaaaaaaaaa).',
    'Service shop_web loses the domain a.example.',
    'Service shop_web loses the port 8080/tcp.',
    'Service shop_web loses a change that was made by hand: deploy.replicas: 3 -> 1',
    'Service shop_web loses a change that was made by hand: the variable PASSWORD',
    'Service shop_db gets the image good:2 instead of good:1.',
  ])
})

t.test('a protection that a rollback has kept is not announced as lost', async (t) => {
  const web = (labels) => ({
    web: { image: 'good:1', data: ['shop_data'], container: { labels } },
  })
  const copied = web({ 'skep.volume.copies': '2' })
  const site = new Site().settle(web({})).settle(copied)
  site.rollBack()
  t.equal(site.run(30).service('web').spec.labels['skep.volume.copies'], '2')
  t.same(announce(site, copied), [])
})

function database(line: string, version: number): Entry {
  const target = line.startsWith('postgres') ? '/var/lib/postgresql/data' : '/var/lib/mysql'
  return {
    image: pinned(line, version),
    labels: { 'com.docker.stack.image': line, 'io.skep.stack.rules': 'compose' },
    container: { mounts: [{ type: 'volume', source: 'shop_db', target }] },
  }
}

/** Returns the image that the service gets, and the warnings. */
function resolve(
  site: Site,
  entry: Entry,
  old: string,
  next: string,
  key = 'db',
): readonly string[] {
  const wanted = { spec: specOf(key, entry) }
  const moved = findMovedDatabase(site.cluster.view, wanted, site.cluster.nowMs)
  const { service, warnings } = moved
    ? keepMajorVersion(wanted, moved, { old: [old], next: [next] })
    : { service: wanted, warnings: [] }
  return [service.spec.task.container.image, ...warnings]
}

for (const [line, old, next, warning] of [
  [
    'postgres:latest',
    'PG_MAJOR=17',
    'PG_MAJOR=18',
    /keeps PostgreSQL 17, because postgres:latest is now version 18.* write postgres:17 .* dump/,
  ],
  ['postgres:latest', 'PG_VERSION=17.1', 'PG_VERSION=17.2-1.pgdg120+1'],
  ['postgres:alpine', 'PG_MAJOR=17', '', /could not be compared/],
  ['postgres:17', '', ''],
  [
    'mysql:8',
    'MYSQL_VERSION=8.0.40-1.el9',
    'MYSQL_VERSION=8.4.3-1.el9',
    /irreversibly convert.* write mysql:8.0 /,
  ],
  ['mysql:8', '', ''],
  [
    'mariadb:lts',
    'MARIADB_VERSION=1:11.4.2+maria~ubu2404',
    'MARIADB_VERSION=1:11.4.5+maria~ubu2404',
  ],
  [
    'mariadb:lts',
    'MARIADB_VERSION=1:11.4.2+maria~ubu2404',
    'MARIADB_VERSION=1:11.8.1+maria~ubu2404',
    /keeps MariaDB 11.4/,
  ],
] as const)
  t.test(
    `${line} ${warning ? 'keeps its image' : 'moves'} from "${old}" to "${next}"`,
    async (t) => {
      const site = new Site().settle({ db: database(line, 1) })
      const expected = warning ? [pinned(line, 1), warning] : [pinned(line, 2)]
      t.match(resolve(site, database(line, 2), old, next), { ...expected, length: expected.length })
    },
  )

t.test('an edited line gets the new major version, with a warning', async (t) => {
  const site = new Site().settle({ db: database('postgres:latest', 1) })
  t.same(resolve(site, database('postgres:trixie', 2), 'PG_MAJOR=17', 'PG_MAJOR=18'), [
    pinned('postgres:trixie', 2),
    'Service shop_db changes from PostgreSQL 17 to 18, which cannot open the database in volume shop_db.',
  ])
})

t.test("the volumes of a removed stack remember its rules and its database's image", async (t) => {
  const site = new Site().settle({ db: database('postgres:latest', 1) })
  t.equal(leftByStack(site.cluster.view, 'shop'), undefined)
  site.cluster.submit({ type: 'service.remove', id: site.service('db').id })
  t.ok(present(leftByStack(site.run(30).cluster.view, 'shop'), 'the record').hasComposeRules)
  t.equal(
    resolve(site, database('postgres:latest', 2), 'PG_MAJOR=17', 'PG_MAJOR=18')[0],
    pinned('postgres:latest', 1),
  )
})

t.test('the version of a failed update is not taken for that of the files', async (t) => {
  const site = new Site().settle({ db: database('postgres:16', 1) })
  site.cluster.imageOn = () => 'crash:100'
  site.settle({ db: database('postgres:166', 2) })
  const warningsOf = (line: string, version: number) =>
    site.propose({ db: database(line, version) }).plan.warnings.join(' ')
  t.match(warningsOf('postgres:17', 3), 'changes from PostgreSQL 16 to 17')
  site.settle({ db: database('postgres:17', 3) })
  t.notMatch(warningsOf('postgres:16', 1), 'changes from')
})

t.test('a plan names a new backup label, and no loss if its value is invalid', async (t) => {
  const db = database('postgres:16', 1)
  const labelled = (labels: Record<string, string>) => ({
    db: { ...db, container: { ...db.container, labels } },
  })
  const site = new Site().settle({ db })
  t.same(announce(site, labelled(schedule)), [
    'Service shop_db now uses skep.backup.schedule="0 3 * * *".',
  ])
  site.settle(labelled(schedule))
  const warningsOf = (labels: Record<string, string>) =>
    site.propose(labelled(labels)).plan.warnings.join(' ')
  t.notMatch(warningsOf({ 'skep.backup.schedule': '0 25 * * *' }), 'no longer backed up')
  t.match(warningsOf({}), 'no longer backed up')
})

const remove = (site: Site): Site => {
  site.cluster.submit({ type: 'service.remove', id: site.service('db').id })
  return site.run(30)
}

for (const [past, act, key] of [
  [
    'a failed edit',
    (site) => {
      site.cluster.imageOn = () => 'crash:100'
      site.settle({ db: database('postgres:18', 3) })
    },
  ],
  [
    'a second removal during a trial',
    (site) => remove(site).deploy({ db: database('postgres:latest', 1) }) && remove(site),
  ],
  ['a new name', () => {}, 'store'],
] satisfies readonly (readonly [string, (site: Site) => unknown, string?])[])
  t.test(`a database keeps its version after ${past}`, async (t) => {
    const site = new Site().settle({ db: database('postgres:latest', 1) })
    act(site)
    t.equal(
      resolve(site, database('postgres:latest', 2), 'PG_MAJOR=17', 'PG_MAJOR=18', key)[0],
      pinned('postgres:latest', 1),
    )
  })

t.test('a database keeps its version after a removal during its first trial', async (t) => {
  const site = new Site()
  site.deploy({ db: database('postgres:latest', 1) })
  site.run(1)
  t.equal(
    resolve(remove(site), database('postgres:latest', 2), 'PG_MAJOR=17', 'PG_MAJOR=18')[0],
    pinned('postgres:latest', 1),
  )
})

t.test('a stack that was stopped before its removal keeps its rules', async (t) => {
  const site = new Site().settle({
    db: { data: ['shop_db'], labels: { 'io.skep.stack.rules': 'compose' } },
  })
  const { id, version, spec } = site.service('db')
  site.cluster.submit({
    type: 'service.update',
    id,
    version,
    spec: withStop(spec),
    rollback: false,
  })
  t.ok(leftByStack(remove(site.run(600)).cluster.view, 'shop')?.hasComposeRules)
})

t.test("a key's edit without a grant does not end the administrator's backups", async (t) => {
  const files = (time: string) => ({
    db: { data: ['shop_db'], container: { labels: { 'skep.backup.schedule': time } } },
  })
  const site = new Site()
  const author = site.createKey()
  site.settle(files('0 3 * * *'))
  t.match(
    site.deploy(files('0 4 * * *'), { author }).join(),
    /lacks a grant.*keeps skep.backup.schedule/,
  )
  t.match(site.service('db').spec.labels, schedule)
})

t.test(
  'a client that leaves the labels of a domain on the container does not end it',
  async (t) => {
    const labels = { 'skep.host': 'shop.lan:80', 'skep.host.allow': '10.0.0.0/8' }
    const site = new Site().settle({ web: { labels } })
    const ids = idsOf(site, 'web')
    site.settle({ web: { container: { labels } } })
    t.has([idsOf(site, 'web'), site.service('web').spec.labels], [ids, labels])
    const changed = { ...labels, 'skep.host.allow': '10.1.0.0/16' }
    t.match(site.deploy({ web: { container: { labels: changed } } }).join(), /skep\.host/)
    t.notOk(site.service('web').spec.labels['skep.host'], 'it is not served without its new rule')
  },
)
