// Checks that a box on each runtime serves a project with x-skep-each-node through power failures
// while it is offline, also with a wrong clock and in the middle of a release.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { faketimeLibrary } from '../../scripts/lab/packages.ts'
import { agentCommand, startAgent } from '../support/agent.ts'
import { docker, mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const project = join(lab.directory, 'shop')
const manager = await startAgent(lab.host(0))
await manager.mustCli('init', '--acme', 'off')
await importImage(manager, shellImage())

const boxes = await Promise.all(
  [1, 2].map(async (index) => {
    const host = lab.host(index)
    host.putBehindNat('shop')
    const engine = index === 1 ? await startEngine(host) : undefined
    const env = {
      FAKETIME: '+0',
      FAKETIME_DONT_FAKE_MONOTONIC: '1',
      FAKETIME_FORCE_MONOTONIC_FIX: '0',
      NO_FAKE_STAT: '1',
    }
    const command = ['env', `LD_PRELOAD=${faketimeLibrary}`, ...agentCommand()]
    const agent = await startAgent(host, { ...(engine && { engine }), env, command })
    await importImage(engine ?? agent, shellImage())
    await agent.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
    return { host, engine, agent, env }
  }),
)
type Box = (typeof boxes)[number]
const onBoxes = (act: (box: Box) => Promise<unknown>) => Promise.all(boxes.map(act))

/** Every program records its steps in the volume. */
function deploy({ db = 1, app = 1 }, ...flags: string[]): Promise<string> {
  const files = {
    password: 'secret ',
    settings: 'config ',
    'page.cgi': '#!/bin/sh\necho; cat /run/secrets/password /settings; wget -qO- db/version\n',
    'compose.yaml': `
x-skep-each-node: [node.role==worker]
services:
  db:
    image: skep/shell:1
    pull_policy: never
    command: [sh, -c, 'trap "echo stopping >>/data/log" TERM; sleep 2; echo db${db} | tee /data/version >>/data/log; httpd -h /data; while :; do sleep 0.2; done']
    healthcheck: {test: [CMD, wget, -qO-, 127.0.0.1/version], interval: 1s, retries: 30}
    volumes: [data:/data]
    stop_grace_period: 8s
    deploy: {update_config: {parallelism: 0}}
  migrate:
    image: skep/shell:1
    pull_policy: never
    command: [sh, -c, 'echo migrating${app} >>/data/log; sleep 5; wget -qO- db/version && echo migrated${app} >>/data/log']
    volumes: [data:/data]
    depends_on: {db: {condition: service_healthy}}
  web:
    image: skep/shell:1
    pull_policy: never
    command: [sh, -c, 'echo web${app} >>/data/log; exec httpd -f -h /site']
    init: true
    restart: always
    volumes: [data:/data, ./page.cgi:/site/cgi-bin/index.cgi:ro]
    secrets: [password]
    configs: [settings]
    ports: ["8080:80"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {parallelism: 0}, labels: {skep.host: pos.internal, skep.host.http: serve, skep.host.sticky: "true"}}
volumes: {data: {}}
secrets: {password: {file: password}}
configs: {settings: {file: settings}}
`,
  }
  mkdirSync(project, { recursive: true })
  for (const [name, text] of Object.entries(files))
    writeFileSync(join(project, name), text, { mode: 0o755 })
  return manager.mustCli('stack', 'deploy', '-c', join(project, 'compose.yaml'), ...flags, 'shop')
}

async function curl({ host }: Pick<Box, 'host'>, url: string) {
  return host.run([
    'curl',
    '-sk',
    '-m3',
    '--noproxy',
    '*',
    '--connect-to',
    'pos.internal::127.0.0.1:',
    url,
  ])
}

function until(box: Box, what: string, check: () => Promise<boolean>): Promise<unknown> {
  const describe = (): string => `${steps(box)}\n${box.agent.log().slice(-3_000)}`
  return waitFor({ what: `${what} on ${box.host.name}`, timeoutMs: 50_000, describe }, check)
}

async function awaitPage(box: Box, db: number): Promise<void> {
  for (const url of [
    'localhost:8080',
    `${box.host.address}:8080`,
    'pos.internal',
    'https://pos.internal',
  ])
    await until(box, url, async () => (await curl(box, url)).stdout === `secret config db${db}\n`)
}

const logPaths = new Map<Box, string>()
function steps(box: Box): string {
  return readFileSync(logPaths.get(box) ?? '/dev/null', 'utf8')
    .trim()
    .replaceAll('\n', ' ')
}

function awaitStep(box: Box, step: string): Promise<unknown> {
  return until(box, step, async () => steps(box).endsWith(step))
}

async function losePower({ host, engine, agent, env }: Box, clock = '+0'): Promise<void> {
  host.cut()
  // A worker stores its assignments after one second.
  await sleep(2_000)
  await host.powerOff()
  host.resetNetwork()
  host.cut()
  await host.powerOn()
  env.FAKETIME = clock
  await engine?.start()
  await agent.start()
}

async function reconnect(): Promise<void> {
  for (const { host } of boxes) host.repair()
  await onBoxes((box) =>
    until(box, 'session', async () => box.agent.currentLog().includes('session.open')),
  )
  let text = ''
  await waitFor({ what: 'quiet status', timeoutMs: 60_000, describe: () => text }, async () => {
    text = (await manager.cli('status')).stdout + (await manager.mustCli('service', 'ls'))
    return /no problems.*shop_db.* 2\/2.*shop_web.* 2\/2/s.test(text)
  })
}

async function inWeb({ agent, engine }: Box, ...command: string[]): Promise<string> {
  const target = { host: (engine ?? agent).url }
  const id = await mustDocker(target, 'ps', '-q', '--filter', 'name=shop_web')
  return (await docker(target, 'exec', id.trim(), ...command)).stdout
}

t.test('only the boxes serve the project', { bail: true }, async (t) => {
  await deploy({}, '--wait')
  await onBoxes(async (box) => {
    const path = await mustDocker(
      { host: (box.engine ?? box.agent).url },
      'volume',
      'inspect',
      '-f',
      '{{.Mountpoint}}',
      'shop_data',
    )
    logPaths.set(box, join(path.trim(), 'log'))
    await awaitPage(box, 1)
    t.match(await inWeb(box, 'wget', '-qO-', `${box.host.address}:8080`), 'db1', 'hairpin access')
  })
  for (const port of [80, 443, 8080]) t.equal((await curl(manager, `localhost:${port}`)).code, 7)
})

t.test('an offline box starts in order with any date', async (t) => {
  const want = 'db1 migrating1 migrated1 web1 db1 web1 db1 web1 db1 web1 web1'
  await onBoxes(async (box) => {
    // The first date follows a boot without a clock battery. At the second, the certificate has expired.
    for (const clock of ['-20000d', '+500d', '+0']) {
      await losePower(box, clock)
      await awaitPage(box, 1)
    }
    await inWeb(box, 'killall', '-9', 'httpd')
    await awaitStep(box, 'web1 web1')
    await awaitPage(box, 1)
  })
  await reconnect()
  t.same(boxes.map(steps), [want, want])
})

t.test('a box finishes the update of its database without a manager', async (t) => {
  await deploy({ db: 2 }, '--detach')
  await onBoxes(async (box) => {
    await awaitStep(box, 'stopping')
    await losePower(box)
    await awaitPage(box, 2)
  })
  await reconnect()
  for (const box of boxes) t.match(steps(box), /stopping db2 web1( migrat\w+)*$/)
})

t.test('an interrupted migration runs again, and the old version serves meanwhile', async (t) => {
  await deploy({ db: 2, app: 2 }, '--detach')
  await onBoxes(async (box) => {
    await awaitStep(box, 'migrating2')
    await losePower(box)
    await awaitStep(box, 'migrated2')
    await awaitPage(box, 2)
    await losePower(box)
    await awaitPage(box, 2)
  })
  await reconnect()
  await onBoxes((box) => awaitStep(box, 'web2'))
  for (const box of boxes)
    t.match(steps(box), /migrating2 db2 (web1 migrating2|migrating2 web1) migrated2 db2 web1 web2$/)
})

t.test('a box without a working task rejects clients instead of holding them', async (t) => {
  const stateOf = async (box: Box): Promise<string> => {
    const [port, domain] = [await curl(box, 'localhost:8080'), await curl(box, 'pos.internal')]
    if ([port, domain].some(({ stdout }) => stdout.includes('secret'))) return 'serves'
    const timedOut = 28
    return port.code !== timedOut && domain.code === 0 ? 'rejects' : `${port.code} ${domain.code}`
  }
  let seen = ''
  const awaitStates = (what: string) =>
    waitFor({ what, timeoutMs: 30_000, describe: () => seen }, async () => {
      seen = (await onBoxes(stateOf)).sort().join()
      return seen === what
    })
  await awaitStates('serves,serves')
  await manager.mustCli('stack', 'stop', 'shop', 'web')
  await t.resolves(awaitStates('rejects,rejects'), 'a stopped service')
  await manager.mustCli('stack', 'start', 'shop', 'web')
  await awaitStates('serves,serves')
  const withoutFallback = ['--detach', '--update-failure-action', 'continue']
  await manager.mustCli(
    'service',
    'update',
    ...withoutFallback,
    '--entrypoint',
    'false',
    'shop_web',
  )
  await t.resolves(awaitStates('rejects,rejects'), 'a service that keeps crashing')
})
