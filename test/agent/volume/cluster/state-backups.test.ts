// Tests the scheduled backups of the cluster state, with the real commands in virtual time, the real
// thread and a real repository.

import { mkdirSync } from 'node:fs'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { StateBackups } from '../../../../agent/volume/cluster/state-backups.ts'
import { BackupDirectories } from '../../../../agent/volume/stores/directory-streams.ts'
import { openStore } from '../../../../agent/volume/stores/open-store.ts'
import { open } from '../../../core/machine/support/one-service.ts'
import { linesOf } from '../../../core/status/objects.ts'
import { targetAt } from '../../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const settings = {
  schedule: '*/20 * * * *',
  targetName: 'backup',
  keep: '2',
  key: new Uint8Array(32),
}

function start(t: Test) {
  const path = `${scratchDirectory(t)}/disk`
  const small = open()
  const createSecret = (name: string, text: string) =>
    small.submit({ type: 'secret.create', spec: { name, labels: {}, data: Buffer.from(text) } })
  const secret = createSecret('backup', `RESTIC_REPOSITORY=${path}\nRESTIC_PASSWORD=pw`)
  const set = (more = {}) =>
    small.submit({ type: 'state-backup.set', settings: { ...settings, ...more } })
  const events: string[] = []
  const role = { isLeader: true }
  let endMs = 0
  const backups = new StateBackups({
    nodeId: 'n1',
    leaderClient: () => ({
      read: async () => small.view,
      submit: async (command) => small.submit(command),
      stale: () => small,
      leaderTime: () => small,
    }),
    isLeader: () => role.isLeader,
    isScheduled: () => small.nowMs < endMs,
    makeFile: () => Buffer.from(`state at ${small.nowMs}`),
    directories: async () => new BackupDirectories({}),
    clock: { ...systemClock, steadyMs: () => small.nowMs, sleep: async (ms) => small.advance(ms) },
    log: (_level, event) => void events.push(event),
    signal: new AbortController().signal,
  })
  /** Returns the events that were logged in the next minutes. */
  const follow = async (minutes: number) => {
    endMs = small.nowMs + minutes * 60_000
    await backups.wake()
    return events.splice(0)
  }
  const problems = () => linesOf(small.view, { nowMs: small.nowMs })
  return { path, small, secret, createSecret, set, role, backups, follow, problems }
}

t.test('only the leader makes backups, catches up once and removes old backups', async (t) => {
  const { path, set, role, follow, problems } = start(t)
  mkdirSync(path)
  set()
  t.same(await follow(41), ['backup.stored', 'backup.stored'])
  role.isLeader = false
  t.same(await follow(90), [])
  t.match(problems(), [/The last backup of the cluster state was due at/])
  role.isLeader = true
  t.same(await follow(3), ['backup.stored'])
  t.same(problems(), [])
  t.equal((await openStore(targetAt(path), '_cluster').list('snapshots')).length, 2)
})

t.test('a failed backup is reported, and is retried every five minutes', async (t) => {
  const { path, small, set, backups, follow, problems } = start(t)
  await t.rejects(backups.run(), /has no backup schedule/)
  set({ schedule: '0 0 1 6 *' })
  await t.rejects(backups.run(), /failed: the backup directory .* does not exist/)
  t.match(problems(), [/failed: the backup directory .* No backup has been stored/])
  t.equal(small.view.cluster()?.lastBackupMs, undefined)
  t.same(await follow(11), ['backup.failed', 'backup.failed', 'backup.failed'])
  mkdirSync(path)
  t.same(await follow(11), ['backup.stored'])
  t.same(problems(), [])
})

t.test('a failure that the cluster no longer shows delays no backup', async (t) => {
  const { path, small, set, backups, follow } = start(t)
  set({ schedule: '* * * * *' })
  await t.rejects(backups.run())
  mkdirSync(path)
  small.submit({ type: 'state-backup.ended', isStored: false })
  t.match(await follow(2), ['backup.failed', 'backup.stored'])
})

t.test('invalid settings are rejected, and the secret in use cannot be removed', async (t) => {
  const { small, secret, createSecret, set } = start(t)
  createSecret('lost', 'RESTIC_REPOSITORY=/b\nRESTIC_PASSWORD=pw\nSKEP_NODE=n9')
  createSecret('other', 'honey')
  t.throws(() => set({ schedule: '0 0 30 2 *' }), /does not exist/)
  t.throws(() => set({ schedule: 'CRON_TZ=Mars/Base 0 0 * * *' }), /time zone/)
  t.throws(() => set({ keep: 'all' }), /how many backups/)
  t.throws(() => set({ key: new Uint8Array(3) }), /must have 32/)
  t.throws(() => set({ targetName: 'absent' }), /agent secret create absent/)
  t.throws(() => set({ targetName: 'other' }), /not a valid backup target/)
  t.throws(() => set({ targetName: 'lost' }), /SKEP_NODE=n9, but no node/)
  set()
  t.throws(() => small.submit({ type: 'secret.remove', id: secret.id }), { code: 'in-use' })
  small.submit({ type: 'state-backup.set' })
  t.ok(small.submit({ type: 'secret.remove', id: secret.id }))
})

t.test('a version of the secret that Skep 0.3.0 ignored gets a backup at once', async (t) => {
  const { path, small, set, follow, problems } = start(t)
  set({ schedule: '0 0 1 6 *' })
  small.advance(1_000)
  mkdirSync(`${path}2`)
  const data = Buffer.from(`RESTIC_REPOSITORY=${path}2\nRESTIC_PASSWORD=new`)
  small.submit({
    type: 'secret.create',
    spec: { name: 'backup.2', labels: { 'skep.version-of': 'backup' }, data },
  })
  t.same([await follow(10), problems()], [['backup.stored'], []])
  t.equal((await openStore(targetAt(`${path}2`), '_cluster').list('snapshots')).length, 1)
})
