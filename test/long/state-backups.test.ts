// Runs scheduled backups of the cluster state in real time, into a directory on a worker. The
// schedule must survive the loss of the leader, and a failure must become an alert.

import { mkdirSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { openCluster } from '../e2e/support/cluster.ts'
import { waitFor } from '../support/wait.ts'
import { switchAddress } from '../support/web/pebble.ts'

const agents = () => ({ env: { NO_PROXY: switchAddress } })
const cluster = await openCluster(t, { managers: 3, workers: 1, spares: 1, agents })
const { directory } = cluster.lab.host(3)
const disk = join(directory, 'backups')
const wait = { timeoutMs: 200_000, everyMs: 500 }
const snapshots = () =>
  readdirSync(`${disk}/_cluster/snapshots`).filter((name) => !name.includes('-'))

async function createSecret(name: string, text: string, ...flags: string[]): Promise<void> {
  writeFileSync(join(directory, name), text)
  await cluster.must(0, 'secret', 'create', ...flags, name, join(directory, name))
}

t.test('a failed backup raises an alert, and is a problem until a backup succeeds', async (t) => {
  const program = join(import.meta.dirname, '../support/programs/alert-target.program.ts')
  const inbox = cluster.lab.startOnSwitch('inbox', [
    process.execPath,
    program,
    switchAddress,
    '8099',
  ])
  await createSecret('phone', `http://${switchAddress}:8099/phone`, '--label', 'skep.alert=webhook')
  await createSecret('backup', `RESTIC_REPOSITORY=${disk}\nRESTIC_PASSWORD=pw\nSKEP_NODE=n4`)
  t.match(await cluster.cli(1, 'backup', '--schedule', '@daily'), {
    code: 1,
    stdout: /SWMKEY-1-/,
    stderr: /the backup directory .* does not exist/,
  })
  t.match((await cluster.cli(2, 'status')).stdout, /The last backup of the cluster state failed/)
  await waitFor({ ...wait, what: 'alert' }, () => /cluster state failed/.test(inbox.log()))
  mkdirSync(disk)
  t.match(await cluster.must(2, 'backup', '--now'), /^Stored the cluster state as backup \w{8}\.$/)
  t.notMatch((await cluster.cli(2, 'status')).stdout, /The last backup/)
})

t.test(
  'a deployment, a join and a removal each cause a backup before the schedule does',
  async (t) => {
    const file = join(directory, 'compose.yaml')
    writeFileSync(file, 'services: {web: {image: "skep/shell:1", pull_policy: never}}')
    const token = await cluster.must(0, 'token', 'worker', '-q')
    const events = {
      deployment: () => cluster.must(0, 'stack', 'deploy', '--detach', '-c', file, 'shop'),
      join: () => cluster.must(4, 'join', token),
      removal: () => cluster.must(0, 'node', 'rm', '--force', 'n5'),
    }
    for (const [name, cause] of Object.entries(events)) {
      const known = new Set(snapshots())
      await cause()
      const isStored = () => snapshots().some((each) => !known.has(each))
      const what = `backup after the ${name}`
      await t.resolves(waitFor({ ...wait, timeoutMs: 120_000, what }, isStored), what)
    }
    // Without this check, a backup in every minute would pass too.
    const known = new Set(snapshots())
    await sleep(75_000)
    t.same(
      snapshots().filter((each) => !known.has(each)),
      [],
      'no backup follows without an event',
    )
  },
)

t.test('a new leader continues the schedule', async (t) => {
  const changed = await cluster.must(0, 'backup', '--schedule', '* * * * *', '--keep', '100')
  t.notMatch(changed, /SWMKEY/, 'the key is kept')
  const leader = await cluster.leader()
  const other = (leader + 1) % 3
  await cluster.agent(leader).kill()
  const { length } = snapshots()
  await waitFor({ ...wait, what: 'scheduled backup' }, () => snapshots().length > length)
  t.match(await cluster.must(other, 'backup', '--show'), /Keep: +100 .*\nLast backup: \d{4}-/)
  await cluster.must(other, 'backup', '--schedule', 'off')
  t.match(await cluster.cli(other, 'backup', '--now'), { code: 1, stderr: /no backup schedule/ })
  await cluster.must(other, 'secret', 'rm', 'backup')
})
