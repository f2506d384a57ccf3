// Tests deployments of the image "volume", whose VOLUME path lies beside the service's mount.

import t from 'tap'
import type { Labels } from '../../../core/object/meta.ts'
import { outsideDataFailure } from '../../../core/schedule/outside-data.ts'
import { Inbox, targetOf } from '../machine/support/inbox.ts'
import { FollowedSite } from './support/followed-site.ts'
import { pinned, type Services, Site } from './support/site.ts'

const copies = { 'skep.volume.copies': '2' }
const reason = /its data is not copied or backed up: .* mount shop_data at \/var\/my-db instead/

function database(image: string, labels: Labels = copies, rest = {}): Services {
  const mounts = [{ type: 'volume', source: 'shop_data', target: '/var/mydb' }] as const
  return { db: { image, labels, container: { mounts }, rest } }
}

function open(): { readonly site: Site; readonly alerts: () => string } {
  const [site, inbox] = [new Site(), new Inbox()]
  site.cluster.sendAlertsTo(inbox)
  site.cluster.submit(targetOf('phone'))
  return { site: site.run(60), alerts: () => inbox.texts().join('\n') }
}

t.test('a guarded deployment returns and sends an alert, whatever its settings', async (t) => {
  for (const failureAction of ['pause', 'rollback', 'continue']) {
    const { site, alerts } = open()
    const rest = { update: { parallelism: 1, failureAction } }
    site.settle(database('good:1', copies, rest))
    site.settle(database('volume:2', copies, rest), { isGuarded: true }).run(30)
    t.strictSame(site.images(), { db: 'good:1' }, failureAction)
    t.match(site.history.revisions[1], { verdict: /^failed$/, failure: reason })
    t.match(alerts(), /shop_db does not keep its data/)
    t.notMatch(site.problems().join(), /does not keep/)
  }
})

t.test('a new service fails and alerts only if it asks for copies or backups', async (t) => {
  for (const [labels, verdict] of [
    [copies, 'failed'],
    [{ 'skep.backup.schedule': '@daily' }, 'failed'],
    [{}, 'good'],
  ] as const) {
    const { site, alerts } = open()
    site.settle(database('volume:2', labels))
    t.equal(site.history.revisions[0]?.verdict, verdict)
    t.equal(/does not keep its data/.test(alerts()), verdict === 'failed')
  }
})

t.test('an update of the service pauses, and the next deployment repairs it', async (t) => {
  const site = new Site().settle(database('good:1'))
  site.change('db', { image: 'volume:2' })
  t.match(site.run(30).service('db').updateStatus, { state: /^paused$/, message: reason })
  site.settle(database('good:3'))
  t.equal(site.history.revisions.at(-1)?.verdict, 'good')
})

t.test('a followed image is rolled back, and is not tried again', async (t) => {
  const site = new Site().settle(database(pinned('good:1'), { ...copies, 'skep.update': 'tag' }))
  site.updateImage('db', pinned('volume:1', 2))
  t.strictSame(site.run(90).images(), { db: pinned('good:1') })
  t.match(site.service('db').imageUpdates, { rejected: { length: 1 }, rollback: { reason } })
})

t.test('a followed commit is rolled back', async (t) => {
  const labels = { 'skep.backup.schedule': '@daily' }
  const site = new FollowedSite(database('good:1', labels), 'backup:backup').run(90)
  site.push(database('volume:2', labels))
  t.strictSame(site.run(90).images(), { db: 'good:1' })
  t.match(site.source.failures, [{ reason }])
})

t.test(
  "under Compose's rules, a VOLUME path that has moved above the data fails too",
  async (t) => {
    const path = '/var/lib/postgresql'
    const old = { type: 'volume', source: 'shop_data', target: `${path}/data` }
    const implied = { type: 'volume', source: 'db.var.lib.postgresql.{{.Task.Slot}}', target: path }
    const failureOf = (container: object, replicaPaths = [path]) =>
      outsideDataFailure(
        { spec: { labels: copies } },
        {
          serviceName: 'db',
          slot: 1,
          desiredState: 'running',
          spec: { container },
          status: { state: 'running', storage: { replicaPaths } },
        },
      )
    t.match(failureOf({ mounts: [old, implied] }), /is in a new volume, not in volume shop_data/)
    t.equal(failureOf({ mounts: [old, implied] }, []), undefined, 'the earlier image')
    t.equal(failureOf({ mounts: [old, implied], env: [`PGDATA=${path}/data`] }), undefined)
    t.equal(failureOf({ mounts: [{ ...old, target: '/data' }, implied] }), undefined)
    t.equal(failureOf({ mounts: [old, { ...implied, volume: {} }] }), undefined, 'a declared path')
  },
)
