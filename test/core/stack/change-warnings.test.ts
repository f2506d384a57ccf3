// Tests which changes to a service are reported as a danger to its data, and that each is reported once.

import t from 'tap'
import { asId, type SecretId } from '../../../core/base/id.ts'
import type { Service, ServiceSpec } from '../../../core/object/service.ts'
import { replicaPrefix, slotSuffix } from '../../../core/object/volume/replica-volumes.ts'
import { withContainer } from '../../../core/spec/same-service.ts'
import { changeWarnings } from '../../../core/stack/change-warnings.ts'
import { create } from '../machine/support/one-service.ts'
import { StorageNodes } from '../machine/support/storage-nodes.ts'
import { type WriterPlan, writer } from '../spec/writer-objects.ts'
import { type Services, Site } from './support/site.ts'

const { view } = new Site().cluster
const startsEmpty = (source: string): string =>
  `Service db no longer mounts volume data, so it starts with an EMPTY DATABASE unless volume ${source} has its files. The existing data is not deleted. To use it, restore the earlier mount.`
const warn = (before: Service | undefined, { spec }: Service): string =>
  changeWarnings(view, before, spec).join('\n')

function database(image: string, source = 'data', labels: ServiceSpec['labels'] = {}): Service {
  const target = /mysql|mariadb/.test(image) ? '/var/lib/mysql' : '/var/lib/postgresql/data'
  const mounts = [
    { type: 'volume', source: 'dumps', target: '/dumps' },
    { type: 'volume', source, target },
  ] as const
  return writer('db', { labels, container: { image, mounts } })
}

t.test('a change warns if it lets a replica leave its bind mount', async (t) => {
  const files = (plan: WriterPlan = {}): Service => writer('files', { data: ['/srv/a'], ...plan })
  const constrained = files({ placement: { constraints: ['node.id==n1'] } })
  const moves = 'can move to another node without its data in /srv/a.'
  t.match(warn(undefined, files()), moves)
  t.match(warn(constrained, files()), moves, 'a dropped constraint')
  t.equal(warn(files(), files()), '')
  for (const safe of [
    constrained,
    files({ labels: { 'skep.volume.pin': 'false' } }),
    files({ container: { labels: { 'skep.volume.pin': 'true' } } }),
    files({ labels: { 'io.skep.stack.rules': 'compose' } }),
    files({ mode: { type: 'global' } }),
    files({ data: ['/srv/a', 'named'] }),
    files({ data: ['/var/run/docker.sock'] }),
  ])
    t.equal(warn(undefined, safe), '')
})

t.test('previews, updates and rollbacks all warn', async (t) => {
  const site = new Site()
  const loose = { web: { data: ['/srv/a'] } }
  t.match(site.propose(loose).plan.warnings.join(), 'can move')
  t.equal(site.deploy(loose).filter((text) => text.includes('can move')).length, 1)
  t.same(site.deploy(loose), [])
  const pin = (value: string): string =>
    site.change('web', { labels: { 'skep.volume.pin': value } }).join()
  pin('true')
  t.match(pin(''), 'can move')
  pin('true')
  t.match(site.rollBackService('web').join(), 'can move')
})

t.test("another format of a database's files causes a warning", async (t) => {
  for (const [from, to, expected] of [
    ['postgres:16.4', 'postgres:17-alpine', /16 to 17, which cannot open .* volume data\./],
    ['postgres:17', 'postgres:16', /cannot open/],
    ['postgres:16', 'pgvector/pgvector:0.8.0-pg17', /cannot open/],
    ['mysql:8.0.40', 'mysql:8.4', /may convert/],
    ['mariadb:11.4', 'mariadb:10.11', /may be unable to open/],
    ['postgres:16.4', 'postgres:16.6', /^$/],
    ['postgres:16.4', 'postgres:latest', /tag has no version/],
    ['postgres:latest', 'postgres:17', /^$/],
    ['mysql:8', 'mysql:8.4', /^$/],
    ['postgres-exporter:1', 'postgres-exporter:2', /^$/],
  ] as const)
    t.match(warn(database(from), database(to)), expected, `${from} to ${to}`)
  const old = database('postgres:16')
  t.equal(warn(old, database('postgres:17', 'data17')), startsEmpty('data17'), 'a new volume')
  t.equal(warn({ ...database('postgres:17'), previousSpec: old.spec }, old), '', 'a rollback')
  const recorded = { ...view, get: () => ({ database: { title: 'PostgreSQL', version: '16' } }) }
  t.strictSame(changeWarnings(recorded, database('postgres:17'), old.spec), [], 'after a removal')
})

t.test('a database that loses its mount causes a warning', async (t) => {
  const bare = writer('db', { container: { image: 'postgres:16', mounts: [] } })
  t.match(warn(database('postgres:16'), bare), /mounts volume data, .*EMPTY DATABASE\./)
  t.equal(warn(bare, bare), '')
  const renamed = database('postgres:16', 'other')
  t.match(warn(database('postgres:16'), renamed), /EMPTY DATABASE unless volume other has/)
})

t.test('a database that a script starts gets the same warnings', async (t) => {
  const scripted = (image: string, source = 'data', password = 'a'): Service => {
    const service = database(image, source)
    const fields = { args: ['sh', '-c', 'start'], env: [`POSTGRES_PASSWORD=${password}`] }
    return { ...service, spec: withContainer(service.spec, fields) }
  }
  const [old, newer] = [scripted('postgres:16'), scripted('postgres:17')]
  t.match(warn(old, scripted('postgres:16', 'other')), 'EMPTY DATABASE')
  t.match(warn(old, newer), '16 to 17, which cannot open')
  t.match(warn(old, scripted('postgres:16', 'data', 'b')), 'changes the password')
  const mode = { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 } as const
  t.equal(warn(old, { ...newer, spec: { ...newer.spec, mode } }), '', 'a migration')
})

t.test('a database is warned if it looks in another directory of its volume', async (t) => {
  const home = '/var/lib/postgresql'
  const at = (target: string, env: readonly string[] = [], version = 16, subpath = ''): Service => {
    const mounts = [{ type: 'volume', source: 'data', target, volume: { subpath } }] as const
    return writer('db', { container: { image: `postgres:${version}`, env, mounts } })
  }
  const usual = at(`${home}/data`)
  t.match(warn(usual, at(home)), /another directory of volume data, .*EMPTY DATABASE/)
  t.match(warn(usual, at(`${home}/data`, [`PGDATA=${home}/data/pg`])), 'another directory')
  t.match(warn(usual, at(`${home}/data`, [], 16, 'pg')), 'another directory')
  t.equal(warn(usual, at('/db', ['PGDATA=/db/'])), '', 'both paths change')
  t.equal(warn(at(home), at(`${home}/data`, [], 16, 'data')), '', 'the subpath compensates')
  t.equal(warn(at(home, [], 18), at(home, [`PGDATA=${home}/18/docker`], 18)), '', 'the default')
  t.equal(warn({ ...at(home), previousSpec: usual.spec }, usual), '', 'the advice')
  t.notMatch(warn(usual, at(home, [], 18)), 'EMPTY', 'a new version')
})

t.test('a database is warned that its first volume does not receive its files', async (t) => {
  const saved = database('postgres:16')
  const unsaved = { ...saved, spec: withContainer(saved.spec, { env: ['PGDATA=/pgdata'] }) }
  t.match(
    warn(unsaved, saved),
    /^[^\n]*WITHOUT THE DATA that its old container has in \/pgdata[^\n]*$/,
  )
  t.equal(warn(unsaved, unsaved), '', 'the exposure has its own warning')
})

t.test("a server's flag selects the directory of its files", async (t) => {
  const at = (image: string, ...args: readonly string[]): Service => {
    const mounts = [{ type: 'volume', source: 'data', target: '/db' }] as const
    return writer('db', { container: { image, args, mounts } })
  }
  const mysql = at('mysql:8.0', '--datadir=/db')
  t.match(warn(mysql, at('mysql:8.4', 'sh', '-c', 'exec mysqld --datadir /db')), 'may convert')
  t.match(warn(mysql, at('mysql:8.0', '--datadir=/db/new')), 'another directory')
})

t.test("a project's database warns if it changes to a volume that does not exist", async (t) => {
  const path = '/var/lib/postgresql/data'
  const project = (source?: string, env: readonly string[] = []): Services => ({
    db: {
      labels: { 'io.skep.stack.rules': 'compose' },
      container: {
        image: 'postgres:16',
        env,
        mounts: source === undefined ? [] : [{ type: 'volume', source, target: path, volume: {} }],
      },
    },
  })
  const preview = (site: Site, services: Services): string =>
    site.propose(services).plan.warnings.join()
  const site = new Site().settle(project(`${replicaPrefix('shop_db', path)}${slotSuffix}`))
  const replica = 'shop_db.var.lib.postgresql.data.1'
  t.match(preview(site, project('shop_pg')), `declare with "name: ${replica}"`)
  t.equal(preview(site, project(undefined, ['A=1'])), '', 'the replica volume is inherited')
  t.equal(site.deploy(project('shop_pg')).length, 1, 'the leader gives the same warning')
  t.notMatch(site.run(30).deploy(project(replica)).join(), 'EMPTY', 'the advice')
  site.settle(project('shop_pg'))
  t.notMatch(preview(site, project()), 'EMPTY', 'the replica volume still exists')
  t.match(preview(new Site().settle(project('shop_pg')), project()), /EMPTY DATABASE\./)
})

t.test('a file that is older than the followed image causes a warning', async (t) => {
  const web = (written: string, running: string, policy = '1.*'): Service =>
    writer('shop_web', {
      labels: { 'com.docker.stack.image': `web:${written}`, 'skep.update': policy },
      container: { image: `web:${running}` },
    })
  const updated = web('1.2', '1.10')
  t.match(warn(updated, web('1.3', '1.3')), 'tag 1.10 to the older tag 1.3')
  t.match(warn(updated, web('1.2', '1.2', '')), 'older tag 1.2')
  t.equal(warn(updated, web('1.11', '1.11')), '')
  t.equal(warn(web('1.10', '1.10'), web('1.3', '1.3')), '', 'the file had the newer tag')
})

t.test('a volume remembers the version of a removed database', async (t) => {
  const nodes = new StorageNodes(['n1'])
  const { cluster } = nodes
  const id = create(cluster, database('postgres:16').spec)
  nodes.advance(60_000)
  cluster.submit({ type: 'service.remove', id })
  nodes.advance(60_000)
  const deploy = (image: string) => changeWarnings(cluster.view, undefined, database(image).spec)
  t.match(deploy('postgres:17'), ['16 to 17, which cannot open'])
  t.strictSame(deploy('postgres:16.6'), [])
})

t.test('a password that an existing database ignores causes a warning', async (t) => {
  for (const fieldsOf of [
    (value: string) => ({ env: [`POSTGRES_PASSWORD=${value}`] }),
    (value: string) => ({
      env: ['POSTGRES_PASSWORD_FILE=/run/secrets/p'],
      secrets: [
        {
          secretId: asId<SecretId>(value),
          secretName: value,
          file: { name: 'p', uid: '0', gid: '0', mode: 0o444 },
        },
      ],
    }),
  ]) {
    const using = (value: string, source?: string): Service => {
      const service = database('postgres:16', source)
      return { ...service, spec: withContainer(service.spec, fieldsOf(value)) }
    }
    const text = warn(using('hunter1'), using('hunter2'))
    t.match(text, /POSTGRES_PASSWORD.* volume data ignores/)
    t.notMatch(text, 'hunter')
    t.equal(warn(using('hunter1'), using('hunter1')), '')
    t.equal(warn(using('hunter1'), using('hunter2', 'new')), startsEmpty('new'))
  }
})

t.test('the warning about an unused replica volume shows no template', async (t) => {
  const source = `${replicaPrefix('shop_db', '/data')}${slotSuffix}`
  const mounts = [{ type: 'volume', source, target: '/data' }] as const
  const site = new Site().settle({ db: { container: { mounts } } })
  t.match(site.deploy({ web: 'good' }).join(), 'no longer uses volume shop_db.data.*, which')
})
