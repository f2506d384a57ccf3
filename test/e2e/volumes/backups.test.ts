// Tests backups and restores with real databases under write load. n1 is the manager and has the
// backup directory, PostgreSQL runs on Docker on n2, and SQLite runs on the built-in runtime on n3.

import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { mustDocker } from '../../support/docker-cli.ts'
import { waitFor } from '../../support/wait.ts'
import { switchAddress } from '../../support/web/pebble.ts'
import { contentsQuery, openVolumeCluster, parseContents, startDatabase } from './support.ts'

const timeoutMs = 180_000
const cluster = await openVolumeCluster(t, ['embedded', 'docker', 'embedded'])
const { lab } = cluster
const manager = cluster.agent(0)
const volume = (...args: readonly string[]): Promise<string> => manager.mustCli('volume', ...args)

function makeDirectory(name: string): string {
  const path = join(lab.directory, name)
  mkdirSync(path, { recursive: true })
  return path
}

async function createSecret(text: string, ...args: readonly string[]): Promise<void> {
  const { code, stderr } = await manager.cliWith(text, 'secret', 'create', ...args, '-')
  if (code !== 0) throw new Error(stderr)
}

function createTarget(name: string, path: string): Promise<void> {
  return createSecret(`RESTIC_REPOSITORY=${path}\nRESTIC_PASSWORD=s3cr3t\nSKEP_NODE=n1\n`, name)
}

/** Starts a service on n1 that writes nothing. */
async function createIdle(name: string, ...flags: readonly string[]): Promise<void> {
  await manager.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', name],
    ...['--constraint', 'node.hostname==n1', '--stop-grace-period', '0s', ...flags],
    ...['--update-monitor', '500ms', 'skep/shell:1', 'sleep', '100000'],
  )
  await cluster.awaitRunning(name, 1, { timeoutMs })
}

async function backUp(name: string, ...flags: readonly string[]): Promise<string> {
  return /^Created backup (\w{8}) /.exec(await volume('backup', ...flags, name))?.[1] ?? 'none'
}

function restic(repository: string, ...args: readonly string[]): string {
  const env = { ...process.env, RESTIC_PASSWORD: 's3cr3t' }
  const all = ['--no-cache', '--repo', join(target, repository), ...args]
  return execFileSync('restic', all, { env, encoding: 'utf8' })
}

/** The managers list a removed volume until its node has reported the removal. */
async function awaitCleanup(): Promise<void> {
  const wait = { what: 'the removal of temporary volumes', timeoutMs, describe: () => volume('ls') }
  await waitFor(wait, async () => !(await volume('ls', '-q')).includes('_restoring'))
}

const target = makeDirectory('target')
await createTarget('backup', target)
const program = join(import.meta.dirname, '../../support/programs/alert-target.program.ts')
const alerts = lab.startOnSwitch('alerts', [process.execPath, program, switchAddress, '8099'])
await createSecret(`http://${switchAddress}:8099/hook`, '--label', 'skep.alert=webhook', 'hook')

// These services come first, so that their schedule fires while the other tests run.
const everyMinute = ['--label', 'skep.backup.schedule=* * * * *']
await createIdle(
  'notes',
  ...['--mount', 'source=notes,target=/a', '--mount', 'source=notes-log,target=/b'],
  ...[...everyMinute, '--label', 'skep.backup.keep=1'],
)
await manager.mustCli('exec', 'notes.1', 'touch', '/a/note', '/b/log')
await createIdle(
  'broken',
  ...['--mount', 'source=broken,target=/a', ...everyMinute],
  ...['--label', 'skep.backup.command=echo partial; echo "no such database" >&2; exit 3'],
)
const pause = { 'skep.volume.pause': '20s' }
const sqlite = await startDatabase(cluster, {
  kind: 'sqlite',
  place: 2,
  imagePlaces: [1, 2],
  labels: pause,
  flags: ['--health-cmd', 'test ! -e /data/poison', '--health-interval', '1s'],
})
// A write load takes much CPU time, so each load runs only during the cases of its database.
await sqlite.stopLoad()
const postgres = await startDatabase(cluster, {
  kind: 'postgres',
  place: 1,
  imagePlaces: [1],
  labels: pause,
  flags: [
    '--health-cmd',
    'pg_isready -h 127.0.0.1',
    '--health-interval',
    '1s',
    '--health-retries',
    '60',
  ],
})

t.test('PostgreSQL is backed up under load, tested and restored', async (t) => {
  const before = postgres.acknowledged()
  const id = await backUp('postgres-data')
  t.match(
    await volume('backups', 'postgres-data'),
    new RegExp(`^${id} .* n2 +files +[\\d.]+MB +\\S+ \\(current\\)$`, 'm'),
  )
  const tested = await volume('restore', '--verify', 'postgres-data')
  t.match(tested, /is intact.\nA container became healthy with the restored data.$/)
  await postgres.check(t)
  await postgres.query('CREATE TABLE mistake (id integer);')
  const restored = await volume('restore', 'postgres-data', id)
  t.comment(restored)
  t.match(restored, /^The previous files are now in volume postgres-data_before-\d{8}-\d{6}.$/m)
  await postgres.check(t, before)
  t.equal(await postgres.query("SELECT count(*) FROM pg_tables WHERE tablename = 'mistake';"), '0')
  const tasks = await manager.mustCli('service', 'ps', '--no-trunc', 'postgres')
  t.match(tasks, /Shutdown +Shutdown .* ago +"stopped for a copy, backup or restore/)
  t.match(await volume('ls', '-s'), /postgres-data_before-\S+ +n2 +[\d.]+MB/)
  await awaitCleanup()
  t.notMatch(await mustDocker({ host: cluster.agent(1).url }, 'ps', '-a'), 'test-restore')
})

t.test("the manual's recipe restores a dump into a database that has its tables", async (t) => {
  const page = readFileSync(join(import.meta.dirname, '../../../docs/volume-backups.md'), 'utf8')
  const setCommand = (command = '') =>
    manager.mustCli(
      'service',
      'update',
      '-d',
      '--label-add',
      `skep.backup.command=${command}`,
      'postgres',
    )
  await postgres.stopLoad()
  await postgres.query('CREATE TABLE keyless AS SELECT 1 AS id;')
  const { ids } = await postgres.contents()
  await setCommand(/skep.backup.command: (.*)/.exec(page)?.[1])
  await backUp('postgres-data')
  await setCommand('pg_dump -U wrong | gzip')
  t.match(await manager.cli('volume', 'backup', 'postgres-data'), {
    code: 1,
    stderr: /"wrong" does not exist/,
  })
  await postgres.query('DELETE FROM writes; UPDATE accounts SET balance = 7;')
  const dump = await volume('restore', '--output', '-', 'postgres-data')
  const load = /^agent exec -i shop_pg.1 (.*) < dump.sql$/m.exec(page)?.[1]?.split(' ') ?? []
  t.match(await manager.cliWith(dump, 'exec', '-i', 'postgres.1', ...load), { code: 0 })
  await postgres.check(
    t,
    [...ids].map((id) => ({ id, atMs: 0 })),
  )
  t.equal(await postgres.query('SELECT count(*) FROM keyless;'), '1')
  t.equal(restic('postgres-data', 'dump', 'latest', 'output').trim(), dump)
  t.match(await volume('restore', '--verify', 'postgres-data'), /is intact.$/)
  t.match(await manager.cli('volume', 'restore', 'postgres-data'), {
    code: 1,
    stderr: /holds the output of a command.*--output FILE/,
  })
  await manager.mustCli('service', 'rm', 'postgres')
})

t.test('a test restore starts the backed up files, not the live ones', async (t) => {
  const run = (...command: readonly string[]): Promise<string> =>
    manager.mustCli('exec', 'sqlite.1', ...command)
  const check = 'test ! -e /data/poison || test -e /live'
  await manager.mustCli('service', 'update', '--update-monitor=1s', '--health-cmd', check, 'sqlite')
  await sqlite.startLoad()
  await run('touch', '/live', '/data/poison')
  await backUp('sqlite-data')
  await run('rm', '/data/poison')
  t.match(await manager.cli('volume', 'restore', '--verify', 'sqlite-data'), {
    code: 1,
    stderr: /a container with the restored data failed its health check/,
  })
  await awaitCleanup()
})

t.test('a backup outlives its node, and restic can restore it too', async (t) => {
  const before = sqlite.acknowledged()
  await backUp('sqlite-data')
  t.match(await manager.cli('volume', 'restore', '--node', 'n2', 'sqlite-data'), {
    code: 1,
    stderr: /its tasks use the data on n3/,
  })
  await lab.host(2).powerOff()
  t.match(restic('sqlite-data', 'check', '--read-data'), 'no errors were found')
  const files = makeDirectory('by-restic')
  restic('sqlite-data', 'restore', 'latest', '--target', files)
  const database = readdirSync(files, { recursive: true, encoding: 'utf8' }).find((path) =>
    path.endsWith('db.sqlite'),
  )
  const rows = execFileSync('sqlite3', [join(files, database ?? ''), contentsQuery])
  const { fault, ids } = parseContents(rows.toString())
  t.same({ fault, lost: before.filter(({ id }) => !ids.has(id)) }, { fault: '', lost: [] })

  await cluster.awaitNodes((lines) => lines.some(({ status }) => status === 'Down'))
  t.equal((await volume('backups', '-q', 'sqlite-data')).split('\n').length, 2)
  const archive = join(lab.directory, 'sqlite.tar')
  t.match(await manager.cli('volume', 'restore', '--output', archive, 'sqlite-data'), {
    code: 0,
    stderr: /Downloaded backup \w{8} of/,
  })
  t.match(execFileSync('tar', ['tf', archive]).toString(), 'db.sqlite')
  t.match(await manager.cli('volume', 'restore', 'sqlite-data'), { stderr: /n3 is down.*--node/ })
  await volume('restore', '--node', 'n2', 'sqlite-data')
  await sqlite.awaitPlace(1)
  await sqlite.check(t, before)
  await sqlite.stopLoad()
  await manager.mustCli('service', 'rm', 'sqlite')
})

t.test('a pinned directory survives a full target and a damaged backup', async (t) => {
  const [photos, small] = [makeDirectory('photos'), makeDirectory('small')]
  await lab.host(0).run(['mount', '-t', 'tmpfs', '-o', 'size=2m', 'tmpfs', small])
  await createTarget('small', small)
  await createTarget('inside', makeDirectory('photos/backups'))
  const mount = ['--mount', `type=bind,source=${photos},target=/photos`]
  await createIdle('photos', ...mount, '--label', 'skep.volume.pin=true')
  await waitFor({ what: 'the pin', timeoutMs }, async () => (await volume('ls')).includes(photos))
  const attempt = (command: string, secret: string) =>
    manager.cli('volume', command, '--target', secret, photos)
  t.match(await attempt('backup', 'inside'), { code: 1, stderr: /is inside directory/ })
  t.match(await attempt('restore', 'inside'), { code: 1, stderr: /is inside directory/ })
  t.match(await attempt('backup', 'typo'), { code: 1, stderr: /"typo" does not exist/ })
  t.match(await attempt('restore', 'small'), {
    code: 1,
    stderr: /has no backup of directory .* --from/,
  })

  writeFileSync(join(photos, 'first'), 'first')
  const id = await backUp(photos, '--target', 'small')
  execFileSync('dd', ['if=/dev/urandom', `of=${photos}/large`, 'bs=1M', 'count=3', 'status=none'])
  t.match(await attempt('backup', 'small'), { code: 1, stderr: /full|no space/i })
  t.equal(await volume('backups', '-q', '--target', 'small', photos), id)
  t.match(await attempt('restore', 'small'), { code: 0 })
  t.same(readdirSync(photos).sort(), ['backups', 'first'])
  const aside = readdirSync(lab.directory).find((name) => name.startsWith('photos_before-')) ?? ''
  t.ok(existsSync(join(lab.directory, aside, 'large')), 'the previous files are kept')

  writeFileSync(join(photos, 'first'), 'only copy')
  const damage = 'for pack in "$0"/*/data/*/*; do printf 0123456789 1<>"$pack"; done'
  await lab.host(0).run(['sh', '-c', damage, small])
  t.match(await attempt('restore', 'small'), { code: 1, stderr: /damaged/ })
  t.equal(readFileSync(join(photos, 'first'), 'utf8'), 'only copy')
  t.notMatch(readdirSync(lab.directory).join(), '_restoring')
})

t.test('scheduled backups cover all volumes, and a failed one raises an alert', async (t) => {
  await waitFor({ what: 'a scheduled backup', timeoutMs }, async () =>
    /notes-log .*backup .* ago/.test(await volume('ls')),
  )
  t.match(await volume('backups', '-q', 'notes'), /^\w{8}/)
  const alert = await waitFor({ what: 'the alert', timeoutMs }, () =>
    alerts
      .log()
      .split('\n')
      .find((line) => line.includes('broken')),
  )
  t.match(alert, 'broken has a failed backup on n1')
  t.match((await manager.cli('status')).stdout, /exited with code 3: no such\s+database/)
  t.equal(await volume('backups', '-q', 'broken'), '', 'the partial output is not a backup')
  t.notMatch(manager.log() + alert, 's3cr3t')
})

t.test('without a schedule, a manual backup applies the label for retention', async (t) => {
  await manager.mustCli('service', 'update', '-d', '--label-rm', 'skep.backup.schedule', 'notes')
  const id = await backUp('notes')
  t.equal(await volume('backups', '-q', 'notes'), id)
})

t.test('the audit trail lists the jobs on backups', async (t) => {
  await manager.mustCli('audit', '--start')
  await backUp('notes')
  await manager.mustCli('backup', join(lab.directory, 'state.backup'))
  t.match(
    await manager.mustCli('audit'),
    /socket +n1 +requested backup of volume notes\n.*requested download of a backup of the cluster state$/,
  )
  t.match(await manager.mustCli('audit', '--format', '{{.Kind}}'), /volume\ncluster$/)
})

t.test('the volumes of one task are restored only while the task is stopped', async (t) => {
  t.match(await manager.cli('volume', 'restore', 'notes'), {
    code: 1,
    stderr: /also writes to volume notes-log.*agent service scale notes=0/,
  })
  await manager.mustCli('service', 'scale', 'notes=0')
  t.match(await volume('restore', 'notes'), /^Restored backup/)
})
