// Tests how the backups of the cluster state follow the versions of a stack's secret.

import t from 'tap'
import { encodeText } from '../../../core/base/text.ts'
import { versionLabel } from '../../../core/object/secret.ts'
import type { RevisionFile } from '../../../core/object/stack-revision.ts'
import { stateBackupDueMs } from '../../../core/object/volume/state-backup.ts'
import { judgeStateBackup } from '../../../core/schedule/usable-backup.ts'
import { passwordWarnings } from '../../../core/status/upgrade-progress.ts'
import { missedVersionOf } from '../../../core/store/backup-targets.ts'
import { by, secretSpec } from '../command/access/support.ts'
import { targetText } from '../machine/support/backup-site.ts'
import { many } from './support/outcome.ts'
import { Site } from './support/site.ts'

const family = 'shop_backup'

/** Uploads a version. With `isActive`, the result is that of a deployment by Skep 0.3.0. */
function upload({ cluster }: Site, name: string, { isActive = false } = {}): RevisionFile {
  const plain = {
    ...secretSpec(name),
    data: encodeText(targetText({ path: `/${name}`, node: 'w1' })),
  }
  const labels = { ...plain.labels, ...(name !== family && { [versionLabel]: family }) }
  const { id } = cluster.submit({
    type: 'secret.create',
    spec: isActive ? { ...plain, labels } : plain,
  })
  return { kind: 'secret', id, name, labels }
}

function scheduled(targetName = family) {
  const site = new Site()
  const { cluster } = site
  const first = upload(site, targetName)
  site.settle({ web: 'good:1' }, { files: [first] })
  const settings = { schedule: '@daily', targetName, keep: '7d', key: new Uint8Array(32) }
  cluster.submit({ type: 'state-backup.set', settings })
  const end = ({ id: secretId }: RevisionFile, content = 'files'): void => {
    const evidence = { secretId, holderId: cluster.worker('w1').id, dataId: 'c', epoch: 1, content }
    cluster.submit({
      type: 'state-backup.ended',
      isStored: content === 'files',
      survey: { location: '', others: [], evidence },
    })
  }
  end(first)
  site.run(1)
  const backup = () => cluster.view.cluster()?.stateBackup
  return {
    site,
    cluster,
    first,
    end,
    backup,
    verdict: () => judgeStateBackup(cluster.view, backup()).type,
  }
}

t.test('a deployment moves the backups to the new version, and a rollback does not', async (t) => {
  const { site, cluster, first, end, backup, verdict } = scheduled()
  site.settle({ web: 'good:2' }, { files: [first] })
  t.equal(verdict(), 'usable')
  for (const name of [`${family}.2`, `${family}.3`]) {
    const file = upload(site, name)
    t.match(site.deploy({ web: 'good:3' }, { files: [file] }), [/now use the new contents/])
    t.strictSame(
      cluster.view.all('secret').map(({ spec }) => spec.name),
      [name],
    )
    end(first)
    t.equal(verdict(), 'never', 'a job at the former target does not count')
    t.ok(stateBackupDueMs(backup()) <= cluster.nowMs)
    end(file)
    t.ok(stateBackupDueMs(backup()) > cluster.nowMs)
  }
  site.run(30).rollBack(1)
  t.strictSame(
    [backup().targetName, verdict(), site.run(30).problems()],
    [`${family}.3`, 'usable', []],
  )
})

t.test("a new version of a service's target keeps its grant and the earlier version", async (t) => {
  const site = new Site()
  const files = new Map<string, RevisionFile>()
  const deploy = (name: string, author?: object): readonly string[] => {
    const labels = { 'skep.backup.schedule': '@daily', 'skep.backup.target': name }
    const mounts = [{ type: 'volume', source: 'shop_data', target: '/data' }]
    const db = { image: 'good:1', container: { labels, mounts } }
    files.set(name, files.get(name) ?? upload(site, name))
    return site.deploy({ db }, { files: [files.get(name)], author })
  }
  const next = `${family}.0123456789`
  const author = site.createKey()
  site.allow(`backup-own:${family}`)
  deploy(family)
  site.run(30)
  const settings = { schedule: '@daily', targetName: family, keep: '7d', key: new Uint8Array(32) }
  site.cluster.submit({ type: 'state-backup.set', settings })
  t.notMatch(deploy(next).join(), /is ignored/)
  t.ok(site.run(30).cluster.view.named('secret', family), 'the earlier backups stay readable')
  t.doesNotThrow(() => deploy(next, author), 'a key can repeat the deployment')
  site.run(30).rollBack(1)
  const { labels, task } = site.run(30).service('db').spec
  const kept = { 'skep.backup.schedule': '@daily', 'skep.backup.target': next }
  t.has([labels, task.container.labels], [kept, kept])
})

t.test('a deploy key can deploy the secret unchanged, but cannot add a version', async (t) => {
  for (const name of [family, `${family}.2`]) {
    const { site, cluster, first, backup } = scheduled(name)
    const author = site.createKey()
    site.settle({ web: 'good:2' }, { files: [first], author })
    const file = upload(site, `${family}.3`)
    t.throws(() => site.deploy({ web: 'good:2' }, { files: [file], author }), { code: 'forbidden' })
    const spec = { ...secretSpec('shop_other'), labels: file.labels }
    t.throws(() => cluster.submit(by(author, { type: 'secret.create', spec })), {
      code: 'forbidden',
    })
    t.equal(backup().targetName, name)
  }
})

t.test('a deploy key can compare the secret with its file, but cannot update it', async (t) => {
  const { site, cluster, first } = scheduled()
  const author = site.createKey()
  const { id, spec, version } = cluster.view.get('secret', first.id)
  const update = (version: number) => () =>
    cluster.submit(by(author, { type: 'secret.update', id, spec, version }))
  t.throws(update(0), { code: 'out-of-sequence' })
  t.throws(update(version), { code: 'forbidden' })
})

t.test('a version that Skep 0.3.0 ignored is followed if no key can have made it', async (t) => {
  const { site, cluster, backup } = scheduled()
  upload(site, `${family}.2`, { isActive: true })
  t.strictSame([missedVersionOf(cluster.view, backup()), site.problems()], [`${family}.2`, []])
})

t.test('any other ignored version is reported until an administrator deploys it', async (t) => {
  const { site, cluster, backup } = scheduled(`${family}.2`)
  const files = [upload(site, `${family}.3`, { isActive: true })]
  site.settle({ web: 'good:1' }, { files, author: site.createKey() })
  t.equal(missedVersionOf(cluster.view, backup()), undefined)
  t.match(site.problems(), [/still uses the secret shop_backup\.2/])
  site.settle({ web: 'good:1' }, { files })
  t.strictSame([backup().targetName, site.problems()], [`${family}.3`, []])
})

t.test('deleted backups and the loss of their node are reported at once', async (t) => {
  const { site, cluster, first, end, verdict } = scheduled()
  end(first, 'none')
  t.strictSame(site.problems(), [
    'The last backup of the cluster state cannot be restored (backups are gone).',
  ])
  end(first)
  cluster.leave('w1')
  t.match(site.run(1).problems().join(), /no new one can be made, because .*SKEP_NODE=w1/)
  cluster.rejoin('w1')
  site.run(1)
  t.equal(verdict(), 'new-target')
})

t.test('only a change of the key warns that the former key is still needed', async (t) => {
  const { cluster, backup } = scheduled()
  const set = (change: object) =>
    cluster.submit({ type: 'state-backup.set', settings: { ...backup(), ...change } }).warnings
  t.same(set({ keep: '3d' }), [])
  t.match(set({ key: new Uint8Array(32).fill(1) }), [/Keep the former key/])
})

t.test('a new or removed target warns only if it endangers backups', async (t) => {
  const site = new Site()
  const { cluster } = site
  const { labels } = secretSpec(family)
  const create = (name: string, target: object, more = {}) =>
    cluster.submit({
      type: 'secret.create',
      spec: { name, labels, data: encodeText(targetText(target)), ...more },
    })
  const remove = ({ id }: { id: string }) => cluster.submit({ type: 'secret.remove', id }).warnings
  const foreign = create('foreign', { password: 'unknown to the stack' }, { labels: {} })
  const [first, twin] = [create('shop_a', {}), create('shop_b', {})]
  const moved = create('shop_c', { path: '/b', password: 'two' })
  t.same(
    [foreign, first, twin, moved].flatMap(({ warnings }) => warnings),
    [],
  )
  t.match(create('shop_d', { node: '' }).warnings, [/add SKEP_NODE/])
  const { id, warnings } = create('shop_e', { password: 'two' })
  t.match(warnings, [/new RESTIC_PASSWORD/])
  const files = [{ kind: 'secret', id, name: 'shop_e', labels }]
  t.match(site.deploy({ web: 'good:1' }, { files }), [/new RESTIC_PASSWORD/])
  t.same(site.run(30).deploy({ web: 'good:2' }, { files }), [])
  t.same(remove(twin), [])
  t.match(remove(first), [/Keep your copy/])
})

t.test('the backups move only after the last batch of a deployment', async (t) => {
  const { site, backup } = scheduled()
  site.deploy(many('good:1'), { files: [upload(site, `${family}.2`)] })
  t.equal(backup().targetName, family)
  site.run(10)
  t.equal(backup().targetName, `${family}.2`)
})

t.test('the only password of a target outlasts the revisions that name it', async (t) => {
  const site = new Site()
  const labels = { ...secretSpec(family).labels, [versionLabel]: family }
  for (const [at, password] of ['one', 'two', 'two'].entries()) {
    const name = `${family}.${at}`
    const data = encodeText(targetText({ password, node: 'w1' }))
    const { id } = site.cluster.submit({ type: 'secret.create', spec: { name, labels, data } })
    site.settle({ web: `good:${at + 1}` }, { files: [{ kind: 'secret', id, name, labels }] })
  }
  t.strictSame(
    site.cluster.view.all('secret').map(({ spec }) => spec.name),
    [`${family}.0`, `${family}.2`],
  )
  const warningsOf = (To: string) => passwordWarnings(site.cluster.view, [{ From: '0.5.0', To }])
  t.match(warningsOf('0.4.0'), [/Keep the passwords in shop_backup\.0/])
  t.same(warningsOf('0.5.1'), [])
})
