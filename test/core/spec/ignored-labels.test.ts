// Tests the wording of the warnings about labels without effect, and how long `agent status` shows
// them. test/agent/api/label-places.test.ts tries every label in every place.

import t from 'tap'
import { dayMs } from '../../../core/base/time.ts'
import { findStackProblems } from '../../../core/compose/check.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import { labelWarnings, serviceLabelWarnings } from '../../../core/spec/ignored-labels.ts'
import { labelsWhere } from '../../../core/spec/label-table.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { FollowedSite } from '../stack/support/followed-site.ts'
import { Site, specOf } from '../stack/support/site.ts'

t.test('a warning names the object, and the right label or place', async (t) => {
  const volume = { labels: { 'skep.backup.command': 'dump', 'skep.volume.copies': '2' } }
  const container = {
    labels: {
      'skep.pull': 'never',
      'skep.colour': 'red',
      'skep.dns': 'all',
      'skep.domain.auth': 'secret:users',
      'io.skep.stack.image-id': 'sha256:1',
    },
    mounts: ['/a', '/b'].map((target) => ({ type: 'volume', source: 'data', target, volume })),
  }
  const labels = {
    'skep.dns': 'all',
    'skep.pull': 'always',
    'Skep.host.auth': 'secret:users',
    'skep.ingress.prefer': 'local',
    'skep.volume.interval': '5m',
  }
  const service = 'belongs on a service (--label, or deploy.labels in a Compose file)'
  t.strictSame(serviceLabelWarnings(specOf('a', { labels, container })), [
    'The label Skep.host.auth has no effect on service shop_a: did you mean skep.host.auth?',
    'The label skep.ingress.prefer has no effect on service shop_a: it applies to published ports and domains, so publish a port or set skep.host.',
    'The label skep.volume.interval has no effect on service shop_a: it applies to copies, so also set skep.volume.copies=2.',
    `The label skep.pull has no effect on the containers of service shop_a: it ${service}.`,
    'The label skep.colour has no effect on the containers of service shop_a: Skep has no such label, so correct its name or remove it.',
    `The label skep.domain.auth has no effect on the containers of service shop_a: did you mean skep.host.auth?`,
    `The label skep.backup.command has no effect on volume data of service shop_a: it ${service}.`,
  ])
})

t.test('every label is recognized in capitals and with underscores', async (t) => {
  const missed = labelsWhere(({ isInternal }) => !isInternal).filter((label) => {
    const labels = { [label.toUpperCase().replaceAll(/\W/g, '_')]: '1' }
    const [warning = ''] = labelWarnings({ place: 'node', owner: 'node n1', labels })
    return !/^[,?]/.test(warning.split(`did you mean ${label}`)[1] ?? '')
  })
  t.strictSame(missed, [])
})

t.test('warnings are few, short and free of control characters', async (t) => {
  const names = Array.from({ length: 1_000 }, (_, at) => `skep.${at}\u001b\n${'x'.repeat(900)}`)
  const labels = Object.fromEntries(names.map((name) => [name, '']))
  const warnings = labelWarnings({ place: 'node', owner: 'node n1', labels })
  t.equal(warnings.length, 11)
  t.equal(warnings.at(-1), 'More labels have no effect on node n1.')
  t.ok(warnings.every((text) => /^[ -~]{1,250}$/.test(text)))
})

t.test('a followed stack has one note for each label until a commit removes it', async (t) => {
  const web = { container: { labels: { 'skep.pull': 'never', 'skep.backup.keep': 'all' } } }
  const site = new FollowedSite({ web, db: 'good:1' })
  const notes = (): readonly string[] =>
    site
      .run(70)
      .notes()
      .filter((text) => /skep\./.test(text))
  const wanted = [
    /^Stack shop: The label skep.pull /,
    /^Stack shop: skep.backup.keep=all .* ignored/,
  ]
  t.match(notes(), wanted)
  site.push({ web, db: 'good:2' })
  t.match(notes(), wanted, 'the service is unchanged')
  t.equal(notes().length, 2)
  site.push({ web: 'good:1', db: 'good:2' })
  t.strictSame(notes(), [])
})

t.test('a mistake in many services causes only a few notes, and no problem', async (t) => {
  const entry = { labels: { 'Skep.dns': 'all' } }
  const site = new Site().settle(Object.fromEntries([...'abcdefgh'].map((key) => [key, entry])))
  t.equal(site.notes().length, 6)
  t.match(site.notes().at(-1), /too many labels .*\(3 others\)/)
  t.strictSame(site.problems(), [])
})

t.test('a volume that was labelled by hand has a note, which does not last forever', async (t) => {
  const site = new Site()
  const { cluster } = site
  const ownLabel = 'skep.backup.schedule'
  const hasNote = (nowMs: number): boolean =>
    (conditionsOf(cluster.view, { nowMs }).notes ?? []).some(({ text }) =>
      text.includes(`${ownLabel} has no effect on volume data: it belongs on a service`),
    )
  cluster.submit({ type: 'volumes.track' })
  const { disk } = cluster.worker('w1')
  disk.labels.set('data', { team: 'a', [ownLabel]: '@daily' })
  disk.make(['data'])
  cluster.restart('w1', { isReboot: false })
  site.run(10)
  // The simulated volume was created at the beginning of time.
  t.ok(hasNote(30 * dayMs), 'an unused volume can be removed')
  site.deploy({ db: { data: ['data'] } })
  t.ok(hasNote(dayMs))
  t.notOk(hasNote(8 * dayMs))
  site.deploy({ db: { data: ['data'], labels: { [ownLabel]: '@daily' } } })
  t.notOk(hasNote(dayMs), 'the service has the label')
})

t.test("the error for a secret's label names its place in the Compose file", async (t) => {
  const secrets = { s: { file: 's', labels: { 'skep.ofline': 'false' } } }
  const { file } = readComposeFile({ services: {}, secrets }, {})
  t.match(
    [...findStackProblems({ stack: 'shop', file, data: () => 'YQ==' })],
    [{ message: /^secrets\.s\.labels: / }],
  )
})
