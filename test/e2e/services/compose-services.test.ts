// Tests what the containers of a stack observe under Compose's rules: names, one-shot services,
// entrypoints and health checks.

import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const agent = await startAgent(host)
await agent.mustCli('swarm', 'init')
const image = 'localhost/app:1'
const archive = join(host.directory, 'image.tar')
const config = { Entrypoint: ['false'], Cmd: ['sh', '-c', 'echo image >>/out/seed'] }
writeFileSync(archive, savedImage({ layers: [imageArchive(shellImage())], names: [image], config }))
await agent.mustCli('image', 'load', '--input', archive)
const out = join(host.directory, 'out')
mkdirSync(out)

function read(name: string): string {
  return existsSync(join(out, name)) ? readFileSync(join(out, name), 'utf8') : ''
}

function shell(program: string, rest = {}): object {
  return { entrypoint: ['sh', '-c', program], ...rest }
}

function deploy(stack: string, services: Readonly<Record<string, object>>, ...flags: string[]) {
  const common = {
    image,
    pull_policy: 'never',
    stop_signal: 'SIGKILL',
    volumes: [`${out}:/out`],
    // All stacks of this test write to the same directory.
    labels: { 'skep.volume.shared': 'true' },
  }
  const entries = Object.entries(services).map(([key, each]) => [key, { ...common, ...each }])
  const path = join(host.directory, `${stack}.yaml`)
  writeFileSync(path, JSON.stringify({ services: Object.fromEntries(entries) }))
  return agent.cli('stack', 'deploy', '--rules', 'compose', '-c', path, ...flags, stack)
}

async function status(): Promise<string> {
  return (await agent.cli('status')).stdout
}

function until(what: string, isMet: () => Promise<boolean>) {
  return waitFor({ what, timeoutMs: 60_000, describe: status }, isMet)
}

const names = ['db.main', 'shop-postgres', 'dbhost', 'database', 'shop-db.main-1']
const services = {
  'db.main': shell('echo run >>/out/db; exec nc -ll -p 80 -e echo hello', {
    container_name: 'shop-postgres',
    hostname: 'dbhost',
    ports: ['8080:80'],
    healthcheck: { test: 'test -e /out/well', interval: '200ms', retries: 1 },
  }),
  client: shell(
    `for name in ${names.join(' ')}; do until nc $$name 80 </dev/null | grep -q hello; do sleep 0.1; done; done
     cat /proc/sys/kernel/domainname >>/out/client`,
    { links: ['db.main:database'], domainname: 'example.com' },
  ),
  seed: { entrypoint: [] },
  waiter: shell('echo run >>/out/waiter', {
    depends_on: { 'db.main': { condition: 'service_healthy' } },
  }),
}

t.test('an unhealthy container serves under all its names, and status reports it', async (t) => {
  t.match(await deploy('shop', services), { code: 0 })
  await until('the client', async () => read('client') !== '')
  t.equal(read('client'), 'example.com\n')
  await until('the report', async () => /is unhealthy\.\s+It keeps running/.test(await status()))
  const answer = await host.run(['curl', '--silent', '--http0.9', 'http://127.0.0.1:8080'])
  t.equal(answer.stdout, 'hello\n')
  t.equal(read('waiter'), '')
})

t.test('services that exit with 0 run once per deployment and are not reported', async (t) => {
  writeFileSync(join(out, 'well'), '')
  await until('the waiter', async () => read('waiter') !== '')
  await until('the completed services', async () => {
    return (await agent.mustCli('service', 'ls')).match(/\(1 completed\)/g)?.length === 3
  })
  t.strictSame(['seed', 'waiter', 'db'].map(read), ['image\n', 'run\n', 'run\n'])
  t.match(await deploy('shop', services, '--detach=false'), { code: 0 })
  const brief = shell('true', { deploy: { update_config: { monitor: '1ms' } } })
  t.match(await deploy('once', { brief }, '--detach=false'), { code: 0 })
  t.match(await agent.mustCli('service', 'ls'), /shop_seed .* 0\/1 \(1 completed\)/)
  await until('a clean status', async () => !/shop_|once_/.test(await status()))
  t.strictSame(['seed', 'waiter', 'db'].map(read), ['image\nimage\n', 'run\nrun\n', 'run\n'])
})

t.test(
  'a failed program with restart "no" is not run again, and the deployment fails',
  async (t) => {
    const result = await deploy(
      'bad',
      { job: shell('echo run >>/out/bad; exit 3', { restart: 'no' }) },
      '--detach=false',
    )
    t.match(result, { code: 1, stderr: /bad_job failed and will not be restarted/ })
    t.equal(read('bad'), 'run\n')
  },
)

t.test('a power failure restarts the server, but no service that has ended', async (t) => {
  const listTasks = () =>
    agent.mustCli('service', 'ps', '--quiet', 'shop_seed', 'shop_waiter', 'bad_job')
  const before = await listTasks()
  rmSync(join(out, 'db'))
  await host.powerOff()
  await host.powerOn()
  await agent.start()
  await until('the server', async () => read('db') !== '')
  t.equal(await listTasks(), before)
})
