// Tests a node's scheduled jobs with real threads and a real repository. The test plays the managers,
// and decides on the identity of the data.

import { once } from 'node:events'
import { mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { Damages } from '../../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../../agent/storage/durable-files.ts'
import { NodeBackups } from '../../../../agent/volume/backups/node-backups.ts'
import { BackupDirectories } from '../../../../agent/volume/stores/directory-streams.ts'
import { dayMs } from '../../../../core/base/time.ts'
import { backupPolicyOf } from '../../../../core/object/volume/storage-labels.ts'
import type { GroupReport } from '../../../../core/object/volume/storage-order.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { waitFor } from '../../../support/wait.ts'
import { cheapenKeys } from '../restic/cheap-key.ts'

// The last case only waits, for five seconds, and does so while the others run.
t.jobs = 6

function openNode(t: Test, { hasSucceeded = false, name = 'db' } = {}) {
  const root = scratchDirectory(t)
  for (const each of ['target', 'volume']) mkdirSync(`${root}/${each}`)
  writeFileSync(
    `${root}/schedule`,
    JSON.stringify({ [`backup ${name}`]: { servedMs: Date.now(), hasSucceeded } }),
  )
  const state = { id: 'data', epoch: 1, nowMs: Date.now(), isLeaseOver: false, onPause: () => {} }
  const reports: GroupReport[] = []
  const log = (): void => undefined
  const node = new NodeBackups({
    ownId: 'n1',
    clusterId: 'site',
    access: {
      identify: async () => ({ id: state.id, epoch: state.epoch, nodeId: 'n1' }),
      identityOf: () => ({ id: state.id, epoch: state.epoch, nodeId: 'n1' }),
      open: (_, work) => work([`${root}/volume`]),
      paused: (_, work, signal) => work(signal).finally(state.onPause),
      markBackedUp: async () => undefined,
      markBackupDamaged: async (_name, _target, isDamaged) =>
        void Object.assign(state, { isDamaged }),
      noteRepository: async () => undefined,
    },
    directories: new BackupDirectories({}),
    clock: { ...systemClock, nowMs: () => state.nowMs },
    schedulePath: `${root}/schedule`,
    repositoriesPath: `${root}/repositories`,
    stagingPath: `${root}/staging`,
    spool: `${root}/spool`,
    cacheDirectory: `${root}/cache`,
    socketPath: `${root}/socket`,
    reports: { report: (report) => void reports.push(report) },
    isLeaseOver: () => state.isLeaseOver,
    files: new DurableFiles({ disk, damages: new Damages({ disk, log }), log }),
    log,
  })
  t.teardown(() => node.close())
  const policy = backupPolicyOf({ 'skep.backup.schedule': '@daily', 'skep.backup.keep': '1' })
  const target = Buffer.from(`RESTIC_REPOSITORY=${root}/target\nRESTIC_PASSWORD=pw`)
  /** Lets a day pass, and sends the order. */
  const order = ({ isRestored = false, ...more } = {}): void => {
    const backups = [{ name, repository: name, serviceName: 'db', policy, target, ...more }]
    state.nowMs += dayMs
    node.assign([{ type: 'primary', id: 'g', epoch: 1, names: [name], backups }], { isRestored })
  }
  const run = (options = {}): Promise<GroupReport> => {
    order(options)
    return waitFor({ what: 'a report', timeoutMs: 120_000 }, () => reports.shift())
  }
  /** Makes the first backup, which creates the repository. */
  const begin = async (): Promise<void> => {
    await run()
    cheapenKeys(`${root}/target/${name}`, 'pw')
  }
  const count = (repository = name): number =>
    readdirSync(`${root}/target/${repository}/snapshots`).length
  return { root, node, policy, target, reports, state, order, run, begin, count }
}

t.test('an earlier epoch expires only under a fresh order from a reachable manager', async (t) => {
  const { state, run, begin, count } = openNode(t)
  await begin()
  state.epoch = 2
  await run({ isRestored: true })
  t.equal(count(), 2)
  state.isLeaseOver = true
  await run()
  t.equal(count(), 2)
  state.isLeaseOver = false
  await run()
  t.equal(count(), 1)
})

t.test('the cache of a repository is deleted with its order', async (t) => {
  const { root, node, begin } = openNode(t)
  await begin()
  t.same(readdirSync(`${root}/cache`), ['db'])
  node.assign([], { isRestored: false })
  await waitFor(
    { what: 'the deletion', timeoutMs: 120_000 },
    () => readdirSync(`${root}/cache`).length === 0,
  )
})

t.test('no snapshot is written if the data or the order is lost during the backup', async (t) => {
  const { root, node, state, order, run, begin, count } = openNode(t)
  await begin()
  state.onPause = () => {
    state.id = 'replaced'
  }
  t.match(await run(), { error: /was replaced during the backup/ })
  let isWithdrawn = false
  state.onPause = () => {
    node.assign([], { isRestored: false })
    isWithdrawn = true
  }
  order()
  await waitFor({ what: 'the pause', timeoutMs: 120_000 }, () => isWithdrawn)
  // The next job begins only after the withdrawn job has ended.
  state.onPause = () => {}
  const target = Buffer.from(`RESTIC_REPOSITORY=${root}/absent\nRESTIC_PASSWORD=pw`)
  t.match(await run({ target }), { error: /does not exist/ })
  t.equal(count(), 1)
  t.same(readdirSync(`${root}/target/db/locks`), [], 'the withdrawn job has left no lock')
})

t.test('damage that a download finds in the latest backup is reported', async (t) => {
  const { root, node, policy, target, reports, state, begin, run } = openNode(t)
  writeFileSync(`${root}/volume/file`, 'data')
  await begin()
  rmSync(`${root}/target/db/data`, { recursive: true })
  const backups = [{ name: 'db', repository: 'db', serviceName: 'db', policy, target }]
  const client = { send: async () => undefined, signal: new AbortController().signal }
  await t.rejects(node.serve({ type: 'download', backups, tasks: [] }, client), {
    code: 'damaged-data',
  })
  t.match(reports.shift(), { type: 'backed-up', error: /^a restore could not read it: .*damaged/ })
  t.has(state, { isDamaged: true })
  await run()
  t.has(state, { isDamaged: false }, 'a new backup protects the data again')
})

t.test('a failed retention is reported until a retention succeeds', async (t) => {
  const { root, node, policy, target, reports, run, begin } = openNode(t)
  const backups = [{ name: 'db', repository: 'db', serviceName: 'db', policy, target }]
  const runManually = async (): Promise<GroupReport | undefined> => {
    const client = { send: async () => undefined, signal: new AbortController().signal }
    await node.serve({ type: 'backup', backups, pause: {}, isPruning: false, tasks: [] }, client)
    return reports.shift()
  }
  await begin()
  // Only the retention deletes this path, which it cannot do if the path is a directory.
  const obstacle = `${root}/target/db/locks/probe`
  mkdirSync(obstacle)
  const failure = { error: /old backups could not be removed/, survey: Object }
  t.match(await run(), failure)
  t.match(await runManually(), failure)
  rmSync(obstacle, { recursive: true })
  t.notOk('error' in (await run()))
  t.notOk('error' in (await runManually()))
})

t.test('a repository that the node or the managers know must not be missing', async (t) => {
  const missing = { error: /no longer has .*--new-repository db/ }
  t.match(await openNode(t, { hasSucceeded: true }).run(), missing, 'after an upgrade')
  const { root, run } = openNode(t)
  t.match(await run({ storedAt: `n1:${root}/target/db` }), missing, 'after a move')
  t.match(
    await run({ storedAt: 'n1:/elsewhere/db' }),
    { survey: { others: { length: 0 } } },
    'a new location',
  )
  rmSync(`${root}/target/db`, { recursive: true })
  t.match(await run(), missing, 'under a released leader')
})

t.test("a volume avoids restic's names in a target that is a repository", async (t) => {
  const { root, run, count } = openNode(t, { name: 'config' })
  mkdirSync(`${root}/target/keys`)
  for (const file of ['config', `keys/${'0'.repeat(64)}`])
    writeFileSync(`${root}/target/${file}`, 'x')
  t.notOk('error' in (await run()))
  t.equal(count('_volume_config'), 1)
})

t.test('a manual backup says that it is waiting for a target that does not respond', async (t) => {
  const { node, policy } = openNode(t)
  const server = createServer((socket) => socket.on('error', () => undefined).resume())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const url = `s3:http://127.0.0.1:${server.address().port}/bucket`
  const keys = 'RESTIC_PASSWORD=pw\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key'
  const target = Buffer.from(`RESTIC_REPOSITORY=${url}\n${keys}`)
  const backups = [{ name: 'db', repository: 'db', serviceName: 'db', policy, target }]
  const messages: string[] = []
  const abort = new AbortController()
  const job = node.serve(
    { type: 'backup', backups, pause: {}, isPruning: false, tasks: [] },
    { send: async ({ Message }) => void (Message && messages.push(Message)), signal: abort.signal },
  )
  t.equal(
    await waitFor({ what: 'a message', timeoutMs: 60_000 }, () => messages[0]),
    `Waiting for the backup target ${url}, which is slow or is not responding.`,
  )
  abort.abort(new Error('the client has left'))
  await t.rejects(job, /the client has left/)
})
