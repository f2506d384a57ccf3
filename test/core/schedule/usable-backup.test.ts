// Tests why a backup stops counting, and what the status and the orders make of each reason.

import t from 'tap'
import { hourMs } from '../../../core/base/time.ts'
import { withDamage } from '../../../core/object/volume/backup-evidence.ts'
import { missingRepositoryText, restoreFailure } from '../../../core/object/volume/backup-survey.ts'
import {
  type BackupFault,
  backupFaults,
  judgeBackup,
  mayRestore,
} from '../../../core/schedule/usable-backup.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { storageJson } from '../../../core/status/volume/volume-json.ts'
import { groupOn } from '../../../core/store/volume-groups.ts'
import { BackupSite, targetText } from '../machine/support/backup-site.ts'

function backedUp({ isScheduled = true, isReleased = false } = {}): BackupSite {
  const site = new BackupSite(isScheduled)
  site.isReleased = isReleased
  site.files.set('rows', 1)
  site.run('backup')
  site.settle()
  site.isReleased = false
  return site
}

function statusOf({ cluster: { view, nowMs } }: BackupSite, laterMs = 0): string {
  const { conditions, notes = [] } = conditionsOf(view, { nowMs: nowMs + laterMs })
  return [
    ...conditions.map(({ message }) => message),
    ...notes.map(({ text }) => `Note: ${text}`),
  ].join('\n')
}

const useTarget =
  (text: string | undefined) =>
  (site: BackupSite): void => {
    site.setSecret('second', text)
    site.update({ 'skep.backup.target': 'second' })
  }

function backUpNothing(site: BackupSite): void {
  site.files.clear()
  site.run('backup')
}

function loseRepository({ cluster, place: { name, nodeId } }: BackupSite): void {
  const [{ id, epoch }] = cluster.view.all('volume-group')
  const error = missingRepositoryText('/a', 'the backups', 'COMMAND')
  cluster.submit({
    type: 'storage.report',
    nodeId,
    reports: [{ type: 'backed-up', id, epoch, name, ageMs: 0, error }],
  })
}

const changed = /^data has no usable backup, because its backup target or the secret/m
const cases: readonly (readonly [string, (site: BackupSite) => unknown, BackupFault, RegExp])[] = [
  ['another directory', useTarget(targetText({ path: '/b' })), 'new-target', changed],
  ['another password', useTarget(targetText({ password: 'two' })), 'new-target', changed],
  [
    'a new machine with the same name',
    ({ cluster }) => cluster.rejoin('n3'),
    'new-target',
    changed,
  ],
  ['a missing secret', useTarget(undefined), 'unusable-target', /second does not exist/],
  ['an invalid secret', useTarget('A=1'), 'unusable-target', /not a valid backup target/],
  [
    'a node that has left',
    ({ cluster }) => cluster.leave('n3'),
    'unusable-target',
    /^data cannot .*SKEP_NODE=n3/m,
  ],
  ['other data', (site) => site.replaceData(), 'new-data', /^Note: .* has been replaced/m],
  ['a deletion', (site) => site.run('forget'), 'deleted', /^Note: .* have been deleted/m],
  ['an emptied target', loseRepository, 'deleted', /has no usable backup \(backups are gone/],
  ['an empty backup', backUpNothing, 'empty', /^data .* latest backup has no files/m],
  ['a moved VOLUME', (site) => site.update({}, 'volume'), 'bypassed', /does not keep its data/],
]

for (const [title, change, fault, message] of cases) {
  t.test(`${title} ends the protection, also of a backup by Skep 0.3.0`, async (t) => {
    for (const isReleased of [false, true]) {
      const site = backedUp({ isReleased })
      t.strictSame([site.protection(), site.order.isTargetNew], [['backup'], undefined])
      t.notMatch(statusOf(site), /^data|Note: data/m)
      change(site)
      site.settle()
      const { view, nowMs } = site.cluster
      t.strictSame([judgeBackup(view, site.place).type, site.protection()], [fault, []])
      const { Notes, Group } = storageJson(view, { ...site.place, nowMs })
      t.strictSame([Notes?.[0]?.Text, Group.Backup.SucceededAt], [backupFaults[fault], undefined])
      t.equal(site.order.isTargetNew === true, fault === 'new-target')
      t.notMatch(statusOf(site), changed, 'the backup to a new target gets some time')
      t.match(statusOf(site, fault === 'new-target' ? hourMs : 0), message)
    }
  })
}

t.test('a manual backup by Skep 0.3.0 counts while its target exists', async (t) => {
  const site = backedUp({ isScheduled: false, isReleased: true })
  t.strictSame(site.protection(), ['manual backup'])
  site.setSecret('first')
  t.strictSame(site.protection(), [])
})

t.test('a backup keeps counting when its data or its node is lost', async (t) => {
  const site = backedUp()
  const { cluster, place } = site
  cluster.worker(place.nodeId).disk.replace('data')
  site.settle()
  t.strictSame(site.protection(), ['backup'])
  cluster.cut('n3')
  cluster.advance(60_000)
  t.has(judgeBackup(cluster.view, place), { type: 'usable', holderId: cluster.worker('n3').id })
})

t.test('a copy does not protect data that is written elsewhere', async (t) => {
  const site = backedUp()
  site.update({ 'skep.volume.copies': '2' })
  site.nodes.advance(10_000)
  t.strictSame(site.protection(), ['copy', 'backup'])
  site.update({}, 'volume')
  site.settle()
  t.strictSame(site.protection(), [])
})

t.test(
  'a schedule that returns does not bring back a backup that was deleted meanwhile',
  async (t) => {
    for (const isDeleted of [false, true]) {
      const site = backedUp()
      site.update({ 'skep.backup.schedule': '' })
      site.settle()
      if (isDeleted) site.run('forget')
      site.update({ 'skep.backup.schedule': '@daily' })
      site.settle()
      t.strictSame(site.protection(), isDeleted ? [] : ['backup'])
    }
  },
)

t.test('an unreadable backup does not count as protection, but is still tried', async (t) => {
  for (const isScheduled of [true, false]) {
    const site = backedUp({ isScheduled })
    const { cluster, place } = site
    const { data } = cluster.worker(place.nodeId).disk
    const { targetName } = judgeBackup(cluster.view, place)
    // A whole backup at another target proves nothing about this one.
    data.set('data', withDamage(withDamage(data.get('data'), targetName, true), 'other', false))
    site.settle()
    t.strictSame([judgeBackup(cluster.view, place).type, site.protection()], ['damaged', []])
    t.ok(mayRestore(judgeBackup(cluster.view, place)))
    t.match(statusOf(site), /^data has a damaged backup on \S+: a restore could not read it\.$/)
  }
})

t.test('the report of a damaged backup ends when a backup has been read', async (t) => {
  for (const [error, isKept] of [
    [`${restoreFailure}: bad pack`, false],
    ['the target is full', true],
  ]) {
    const site = backedUp({ isScheduled: true })
    const { cluster, place } = site
    const { nodeId, name } = place
    const { data } = cluster.worker(nodeId).disk
    const { targetName } = judgeBackup(cluster.view, place)
    const group = () => groupOn(cluster.view, nodeId, [name])
    const mark = (isDamaged) => {
      data.set(name, withDamage(data.get(name), targetName, isDamaged))
      site.settle()
      return group().backups[0].backup.error
    }
    data.set(name, withDamage(data.get(name), 'a-former-target', true))
    const { id, epoch } = group()
    const reports = [{ type: 'backed-up', id, epoch, name, ageMs: 0, error }]
    cluster.submit({ type: 'storage.report', nodeId, reports })
    t.strictSame([mark(true), mark(false)], [error, isKept ? error : undefined])
    t.equal(judgeBackup(cluster.view, place).type, 'usable')
    t.notMatch(statusOf(site), 'damaged')
  }
})

t.test('a manual backup is no longer called manual when the volume gets a schedule', async (t) => {
  const site = backedUp({ isScheduled: false })
  t.strictSame(site.protection(), ['manual backup'])
  site.update({ 'skep.backup.schedule': '@daily' })
  site.settle()
  t.strictSame(site.protection(), ['backup'])
})
