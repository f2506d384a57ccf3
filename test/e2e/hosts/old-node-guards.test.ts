// Deploys a stack with guards on a current manager (n1) and a released worker (n2). The worker is
// then upgraded, and downgraded again while no manager is reachable. In `make soak`, the release is
// too old to apply the guards.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { importTestImages } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import {
  isAtLeast,
  releasedExecutable,
  releasedSkipReason,
  selectOlderOrLast,
} from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'

const release = selectOlderOrLast('5ce05ce3')
const hasGuards = isAtLeast(release, '2ebe45ec')
const lack = await releasedSkipReason(release)
if (lack !== undefined) {
  t.plan(0, lack)
  process.exit(0)
}
const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const released = { command: [await releasedExecutable(release)], startTimeoutMs: 120_000 }
const [manager, first] = await Promise.all([
  startAgent(lab.host(0), {}),
  startAgent(lab.host(1), released),
])
let worker = first
await manager.mustCli('swarm', 'init', '--acme', 'off')
await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
await importTestImages(manager)

const stack = `
x-web: &web
  image: nigelpoulton/ddd-web:1.0
x-placement: &placement { constraints: [node.role==manager] }
services:
  web:
    <<: *web
    deploy:
      placement: *placement
      labels:
        skep.host: shop.lan:8080
        skep.host.https: "off"
        skep.host.hsts: "true"
  admin:
    <<: *web
    deploy:
      placement: *placement
      labels:
        skep.host: shop.lan:8080/index.html
        skep.host.https: "off"
        skep.host.auth: secret:users
        skep.host.allow: ALLOWED
secrets:
  users: { file: ./users }
`
/** The hash of "open sesame". */
const hash = '$2y$05$Tba2L/caxkAHLbzQy/9ET.TGsO63Il/aC4F13Kgb8L4eWIzwB5BFu'

function deploy(users: string, allowed = lab.host(0).address) {
  const file = join(lab.directory, 'stack.yml')
  writeFileSync(file, stack.replace('ALLOWED', allowed))
  writeFileSync(join(lab.directory, 'users'), users)
  return manager.cli('stack', 'deploy', '-d', '--resolve-image=never', '-c', file, 'shop')
}

/** Returns the response of a node to a request from n1. */
async function ask(place: number, path: string, user = 'ann'): Promise<string> {
  const url = `http://${lab.host(place).address}${path}`
  const words = ['-H', 'Host: shop.lan', '-u', `${user}:open sesame`, url]
  const { stdout, stderr } = await lab.host(0).run(['curl', '-sSi', '-m', '30', ...words])
  return stdout + stderr
}

async function awaitAnswer(wanted: RegExp, request: () => Promise<string>): Promise<string> {
  let said = ''
  await waitFor({ what: `${wanted}`, timeoutMs: 90_000, describe: () => said }, async () => {
    said = await request()
    return wanted.test(said)
  })
  return said
}

const served = /^HTTP\S+ 200/
const closed = /^HTTP\S+ 401[\s\S]*until its agent is upgraded/

await t.test(
  'a released worker lets no stranger reach the guarded path, and serves the rest',
  async (t) => {
    t.match(await deploy(`ann:${hash}\n`), { code: 0 })
    await awaitAnswer(served, () => ask(0, '/index.html'))
    await awaitAnswer(served, () => ask(1, '/'))
    t.match(await ask(0, '/index.html', 'bob'), /^HTTP\S+ 401/)
    const status = (await manager.cli('status')).stdout.replaceAll(/\s+/g, ' ')
    const list = await manager.cli('host', 'ls')
    t.match(list.stdout, /FEATURES\n.* hsts\n.* allow,auth\n/)
    if (hasGuards) {
      await awaitAnswer(served, () => ask(1, '/index.html'))
      t.match(await ask(1, '/index.html', 'bob'), /^HTTP\S+ 401/)
      t.notMatch(status + list.stderr, 'runs an agent')
    } else {
      t.match(await ask(1, '/index.html'), closed)
      t.match(status, /n2 runs an agent .* does not serve shop.lan\/index.html/)
      t.match(status, 'Upgrade the agent on n2')
      t.match(list.stderr, 'node n2: This node runs an agent that is too old')
    }
    const inspected = await manager.mustCli('host', 'inspect', 'shop.lan')
    t.match(JSON.parse(inspected)[0].Routes[1], { BasicAuth: true, AuthSecret: 'shop_users' })
    t.notMatch(inspected, hash)
  },
)

await t.test('a deployment changes the users, and a faulty one changes nothing', async (t) => {
  const tasks = () => manager.mustCli('stack', 'ps', '-q', 'shop')
  const before = await tasks()
  t.match(await deploy('ann:open sesame\n'), { code: 1, stderr: /hash on line 1 is not bcrypt/ })
  t.match(await deploy(`bob:${hash}\n`, '""'), { code: 1, stderr: /allow: the value is empty/ })
  t.match(await ask(0, '/index.html'), served)
  t.match(await deploy(`bob:${hash}\n`, `${lab.host(0).address},::1`), { code: 0 })
  await awaitAnswer(served, () => ask(0, '/index.html', 'bob'))
  t.match(await ask(0, '/index.html'), /^HTTP\S+ 401/)
  t.equal(await tasks(), before)
})

await t.test(
  'the worker serves the path after an upgrade, and keeps it guarded after a downgrade',
  async (t) => {
    await worker.stop()
    worker = await startAgent(lab.host(1), {})
    await awaitAnswer(served, () => ask(1, '/index.html', 'bob'))
    await worker.stop()
    await manager.stop()
    worker = await startAgent(lab.host(1), released)
    const refusedUser = hasGuards ? 'ann' : 'bob'
    const answer = await awaitAnswer(/^HTTP/, () => ask(1, '/index.html', refusedUser))
    t.match(answer, hasGuards ? /^HTTP\S+ 401/ : closed)
  },
)
