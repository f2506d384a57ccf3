// Tests that protections end and return with the facts. n1 is the manager and has the backup
// directories, but not the images. n2 runs Docker, and n3 the built-in runtime.

import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { importImage, shellImage } from '../../support/images/images.ts'
import { waitFor } from '../../support/wait.ts'
import { openVolumeCluster } from './support.ts'

const cluster = await openVolumeCluster(t, ['embedded', 'docker', 'embedded'])
const { directory } = cluster.lab
const must = (...args: readonly string[]): Promise<string> => cluster.agent(0).mustCli(...args)
const cli = (...args: readonly string[]) => cluster.agent(0).cli(...args)
const failure = { code: 1, stderr: /its data is not copied or backed up/ }

for (const agent of [cluster.agent(1), cluster.agent(2)]) {
  await importImage(agent, { ...shellImage('old'), volumes: ['/var/lib/postgresql/data'] })
  await importImage(agent, { ...shellImage('new'), volumes: ['/var/lib/postgresql'] })
}

function deploy({ image = 'old:1', target = 'first' } = {}) {
  const [path, file] = [join(directory, target), join(directory, 'shop.yaml')]
  mkdirSync(path, { recursive: true })
  writeFileSync(
    join(directory, 'backup.env'),
    `RESTIC_REPOSITORY=${path}\nRESTIC_PASSWORD=${target}\nSKEP_NODE=n1\n`,
  )
  writeFileSync(
    file,
    `services:
  db:
    image: ${image}
    command: [sleep, "100000"]
    stop_grace_period: 0s
    healthcheck: {test: [CMD, "true"], interval: 200ms}
    volumes: ["data:/var/lib/postgresql/data", "uploads:/uploads"]
    deploy:
      placement: {constraints: [node.hostname==n2]}
      update_config: {monitor: 500ms}
      rollback_config: {monitor: 500ms}
      labels: {skep.backup.schedule: "0 3 29 2 *", skep.backup.target: "secret:backup"}
volumes: {data: {}, uploads: {}}
secrets: {backup: {file: ./backup.env}}
`,
  )
  return cli(
    'stack',
    'deploy',
    '-c',
    file,
    '--resolve-image=never',
    '--quiet',
    '--rollback-on-failure',
    'shop',
  )
}

async function awaitOutput(pattern: RegExp, ...args: readonly string[]): Promise<void> {
  const describe = async (): Promise<string> => (await cli(...args)).stdout
  await waitFor({ what: `${pattern}`, timeoutMs: 90_000, describe }, async () =>
    pattern.test(await describe()),
  )
}

const awaitProtection = (name: string, protection: string): Promise<void> =>
  awaitOutput(
    new RegExp(`^${name} ${protection}$`, 'm'),
    'volume',
    'ls',
    '--format',
    '{{.Name}} {{.Protection}}',
  )

t.test('an empty backup is a problem, unless another volume of the task has files', async (t) => {
  t.match(await deploy(), { code: 0 })
  t.match(await cli('volume', 'backup', 'shop_data'), { code: 0, stderr: /shop_data has no files/ })
  await awaitOutput(/shop_data has no usable backup/, 'status')
  await awaitProtection('shop_data', 'none')
  t.match(await cli('volume', 'restore', '--verify', 'shop_data'), {
    code: 1,
    stderr: /has no files/,
  })
  await must('exec', 'shop_db.1', 'sh', '-c', 'echo row > /var/lib/postgresql/data/table')
  await must('volume', 'backup', 'shop_data')
  await awaitProtection('shop_data', 'backup')
  t.match(await must('volume', 'restore', '--verify', 'shop_data'), /became healthy/)
  t.notMatch((await cli('status')).stdout, /usable backup/)
})

t.test('the volumes and the cluster state follow a changed secret', async (t) => {
  await must('backup', '--schedule', '0 3 29 2 *', '--target', 'shop_backup')
  t.match(await deploy({ target: 'second' }), { code: 0, stderr: /cluster state now use/ })
  await must('backup', '--target', 'shop_backup')
  await awaitProtection('shop_data', 'backup')
  for (const name of ['shop_data', '_cluster'])
    t.ok(existsSync(join(directory, 'second', name, 'snapshots')), name)
})

t.test('a moved VOLUME rolls a stack back on Docker', async (t) => {
  const result = await deploy({ image: 'new:1', target: 'second' })
  t.match(result, failure)
  t.match(result.stderr, /the stack runs revision 2 again/)
})

t.test('the removal of the stack keeps the target of the cluster state', async (t) => {
  t.match(await must('stack', 'rm', 'shop'), /Keeping secret shop_backup\.\w+,/)
})

t.test('a moved VOLUME fails the commands for a service on the built-in runtime', async (t) => {
  const target = ['--target', await must('backup', 'inspect', '--format', '{{.Target}}')]
  const created = await cli(
    ...['service', 'create', '--quiet', '--no-resolve-image', '--name', 'pg'],
    ...['--constraint', 'node.hostname==n3', '--label', 'skep.volume.copies=2'],
    ...['--stop-grace-period', '0s', '--update-monitor', '500ms'],
    ...['--mount', 'src=pg,dst=/var/lib/postgresql/data', 'new:1', 'sleep', '100000'],
  )
  t.match(created, failure)
  await must('exec', 'pg.1', 'touch', '/var/lib/postgresql/data/table')
  const [, id = ''] =
    /Created backup (\w+)/.exec(await must('volume', 'backup', ...target, 'pg')) ?? []
  t.match(await cli('volume', 'restore', '--verify', ...target, 'pg'), {
    code: 1,
    stderr: /would not use the restored data/,
  })
  const update = (image: string) =>
    cli('service', 'update', '--quiet', '--no-resolve-image', '--image', image, 'pg')
  t.match(await update('old:1'), { code: 0 })
  await awaitProtection('pg', 'manual backup')
  await must('volume', 'forget', ...target, 'pg', id)
  await awaitProtection('pg', 'none')
  t.match(await update('new:1'), failure)
})
