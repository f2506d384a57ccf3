// Takes one Compose project through a build, an edit, a migration, a backup, a reboot and a rollback.
// n1 is a manager with the built-in runtime and Buildah, and n2 is a worker with Docker.

import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const host = lab.host(0)
const engine = await startEngine(lab.host(1))
const [manager, worker] = await Promise.all([startAgent(host), startAgent(lab.host(1), { engine })])
await manager.mustCli('init', '--acme', 'off')
await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))

const pathOf = (name: string): string => join(lab.directory, name)
const write = (name: string, content: string | Uint8Array): void =>
  writeFileSync(pathOf(name), content)
for (const name of ['shop/app', 'bin', 'target']) mkdirSync(pathOf(name), { recursive: true })
symlinkSync(execFileSync('which', ['buildah'], { encoding: 'utf8' }).trim(), pathOf('bin/buildah'))
write(
  'storage.conf',
  `[storage]\ndriver = "vfs"\ngraphroot = "${pathOf('layers')}"\nrunroot = "${pathOf('run')}"\n`,
)
write('shop/app/root.tar', imageArchive(shellImage()))
write('shop/app/Dockerfile', 'FROM scratch\nADD root.tar /\nCOPY version /version\n')
write(
  'shop/compose.yaml',
  `services:
  web:
    build: app
    command: [sh, -c, 'trap exit TERM; sleep 9999 & wait']
    restart: always
    depends_on: [db]
  db:
    build: {dockerfile_inline: "FROM scratch\\nADD root.tar /", context: app}
    command: [sh, -c, 'trap exit TERM; touch /data/rows; httpd -f -h /data & wait']
    restart: always
    volumes: ["rows:/data"]
    labels: {skep.backup.schedule: "0 3 1 1 *"}
volumes: {rows: }
`,
)

/** Runs `agent` in the project's directory, and returns its output. */
async function agent(...args: readonly string[]): Promise<string> {
  const env = [`PATH=${pathOf('bin')}`, `CONTAINERS_STORAGE_CONF=${pathOf('storage.conf')}`]
  const words = [...agentCommand(), '--host', manager.url, ...args]
  const { code, stdout, stderr } = await host.run(
    ['env', '-C', pathOf('shop'), ...env, ...words],
    120_000,
  )
  if (code !== 0) throw new Error(`agent ${args.join(' ')}: ${stdout}${stderr}`)
  return `${stdout}${stderr}`
}

/** Waits until web has this code, and reads these rows from db. */
function awaitShop(version: string, rows: string): Promise<unknown> {
  const describe = () => agent('stack', 'ps', '--no-trunc')
  return waitFor(
    { what: `${version} with "${rows}"`, timeoutMs: 90_000, everyMs: 500, describe },
    async () => {
      const found = await agent('exec', 'web', 'sh', '-c', 'cat /version; wget -qO- db/rows')
      if (found === `${version}${rows}`) return true
      throw new Error(`the shop has "${found}"`)
    },
  )
}

const nodes = () => agent('stack', 'ps', '-f', 'desired-state=running', '--format', '{{.Node}}')

t.test('a project is built, and starts on one node', async (t) => {
  const secret = `RESTIC_REPOSITORY=${pathOf('target')}\nRESTIC_PASSWORD=x\nSKEP_NODE=n1\n`
  await manager.cliWith(secret, 'secret', 'create', 'backup', '-')
  write('shop/app/version', 'one')
  t.match(await agent('stack', 'deploy'), 'The home of stack shop is n1.')
  await awaitShop('one', '')
  t.equal(await nodes(), 'n1\nn1\n')
})

t.test('another project of the same name cannot supply the code', async (t) => {
  cpSync(pathOf('shop'), pathOf('other/shop'), { recursive: true })
  write('other/shop/compose.yaml', 'services: {web: {build: app}, blog: {build: app}}')
  for (const words of [['build'], ['deploy', '--build']]) {
    const command = agent('stack', ...words, '-f', pathOf('other/shop/compose.yaml'))
    await t.rejects(command, /may belong to another project/)
  }
  t.match(await agent('stack', 'down', 'web'), 'web is a service of stack shop')
})

t.test('an edit restarts only its service, and a migration reaches the data', async (t) => {
  write('shop/app/version', 'two')
  t.match(await agent('stack', 'deploy', '--build'), 'Unchanged services: shop_db')
  await agent('stack', 'run', 'db', 'sh', '-c', 'printf " migrated" >>/data/rows')
  await awaitShop('two', ' migrated')
  t.match(await agent('volume', 'backup', 'shop_rows'), 'Created backup')
})

t.test('the project survives a power cut, and a rollback restores the code', async () => {
  await host.powerOff()
  await host.powerOn()
  await manager.start()
  await awaitShop('two', ' migrated')
  await agent('stack', 'rollback')
  await awaitShop('one', ' migrated')
})

t.test('the backup restores the rows, and the whole project follows its data', async (t) => {
  await agent('stack', 'run', 'db', 'sh', '-c', 'printf broken >/data/rows')
  await agent('stack', 'stop')
  await agent('volume', 'restore', 'shop_rows')
  await agent('stack', 'start', '--detach')
  await awaitShop('one', ' migrated')
  const drained = await agent('node', 'update', '--availability=drain', '--wait', 'n1')
  t.match(drained, 'also stop, and run only where its data is: shop_web.1.')
  await agent('volume', 'mv', 'shop_rows', 'n2')
  await waitFor(
    { what: 'both services on n2', timeoutMs: 90_000, everyMs: 500, describe: nodes },
    async () => (await nodes()) === 'n2\nn2\n',
  )
  await awaitShop('one', ' migrated')
  t.match(await agent('stack', 'deploy'), 'Unchanged services: shop_db, shop_web')
})
