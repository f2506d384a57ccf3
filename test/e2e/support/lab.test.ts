// Tests the lab that all other end-to-end tests depend on: its hosts, engines and images, and its
// cleanup.

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Host, type Isolation, openLab } from '../../support/lab.ts'
import { leftovers, removeStale } from '../../support/lab-cleanup.ts'
import { waitFor } from '../../support/wait.ts'

const isolations: readonly Isolation[] = ['machine', 'network']

for (const isolation of isolations) {
  t.test(`an engine on a host with ${isolation} isolation serves a page`, async (t) => {
    const lab = await openLab({ hosts: 2, isolation })
    t.teardown(() => lab.close())
    const engine = await startEngine(lab.host(0))
    const call = { host: engine.url }

    await importImage(engine, webImage('1.0'))
    const run = ['run', '--detach', '--publish', '8080:8080', '--hostname', 'bee']
    const id = await mustDocker(call, ...run, 'nigelpoulton/ddd-web:1.0')
    const page = await waitFor({ what: 'page from the other host', timeoutMs: 10_000 }, () =>
      lab.host(1).fetch(`http://${lab.host(0).address}:8080/`),
    )
    t.match(page, 'ddd-web version 1.0 on bee')

    const pull = await docker(call, 'pull', 'nigelpoulton/ddd-web:3.0')
    t.not(pull.code, 0, 'no registry can be reached')
    t.match(
      pull.stderr,
      /connection refused|unreachable|no route/,
      'the pull fails immediately instead of timing out',
    )

    const stopped = await docker(call, 'stop', '--time', '50', id)
    t.equal(stopped.code, 0)
    const exitCode = await mustDocker(call, 'inspect', '--format', '{{.State.ExitCode}}', id)
    t.equal(exitCode, '0', 'process 1 handles SIGTERM')
    await mustDocker(call, 'start', id)

    lab.close()
    t.same(leftovers(lab.label), [], 'nothing is left')
  })
}

t.test('containers outlive their engine, but not a power cut', async (t) => {
  const lab = await openLab({ hosts: 1 })
  t.teardown(() => lab.close())
  const host = lab.host(0)
  const engine = await startEngine(host)
  const call = { host: engine.url }
  await importImage(engine, webImage('1.0'))
  const image = 'nigelpoulton/ddd-web:1.0'
  const id = await mustDocker(call, 'run', '--detach', '--network', 'host', image)
  await waitFor({ what: 'page', timeoutMs: 10_000 }, () => host.fetch('http://127.0.0.1:8080/'))

  await engine.kill()
  t.match(await host.fetch('http://127.0.0.1:8080/'), 'version 1.0')
  await engine.start()

  await host.powerOff()
  await host.powerOn()
  await t.rejects(host.fetch('http://127.0.0.1:8080/'))
  await engine.start()
  const state = await mustDocker(call, 'inspect', '--format', '{{.State.Status}}', id)
  t.equal(state, 'exited')
})

t.test('a disconnected host is unreachable until it is reconnected', async (t) => {
  const lab = await openLab({ hosts: 2 })
  t.teardown(() => lab.close())
  const [a, b] = [lab.host(0), lab.host(1)]
  const ping = ['busybox', 'ping', '-c', '1', '-W', '1', b.address]
  t.equal((await a.run(ping)).code, 0)
  b.cut()
  t.not((await a.run(ping)).code, 0)
  b.repair()
  await waitFor({ what: 'response from n2', timeoutMs: 10_000 }, async () => {
    return (await a.run(ping)).code === 0
  })
})

t.test('only a cloud host accepts connections through NAT, also after a boot', async (t) => {
  const lab = await openLab({ hosts: 3 })
  t.teardown(() => lab.close())
  const [cloud, shop, otherShop] = [lab.host(0), lab.host(1), lab.host(2)]
  cloud.putBehindNat('cloud')
  for (const host of [shop, otherShop]) host.putBehindNat('shop')
  const reaches = async (from: Host, address: string): Promise<boolean> =>
    (await from.run(['busybox', 'ping', '-c', '1', '-W', '1', address])).code === 0
  const check = async (): Promise<void> => {
    const paths = await Promise.all([
      reaches(shop, cloud.publicAddress),
      reaches(otherShop, cloud.publicAddress),
      reaches(shop, cloud.address),
      reaches(cloud, cloud.publicAddress),
      reaches(cloud, shop.publicAddress),
      reaches(shop, otherShop.publicAddress),
    ])
    t.strictSame(paths, [true, true, false, false, false, false])
  }
  await check()
  shop.cut()
  t.notOk(await reaches(shop, cloud.publicAddress), 'a cut disconnects the router')
  for (const host of lab.hosts) {
    await host.powerOff()
    host.resetNetwork()
    await host.powerOn()
  }
  await waitFor({ what: 'uplink of n2', timeoutMs: 10_000 }, () =>
    reaches(shop, cloud.publicAddress),
  )
  await check()
  const addresses = await Promise.all(lab.hosts.map((host) => host.run(['hostname', '-I'])))
  t.strictSame(
    addresses.map(({ stdout }) => stdout.trim()),
    ['10.0.0.4', '192.168.1.10', '192.168.1.10'],
  )
})

t.test('the next run removes the leftovers of a killed run', async (t) => {
  const script = `
    import { openLab } from './test/support/lab.ts'
    const lab = await openLab({ hosts: 1 })
    lab.host(0).start('sleeper', ['sleep', '1000'])
    console.log(lab.label)
    process.kill(process.pid, 'SIGKILL')`
  const root = `${import.meta.dirname}/../../..`
  const killed = spawnSync(process.execPath, ['--input-type=module', '-e', script], { cwd: root })
  t.equal(killed.signal, 'SIGKILL')
  const label = killed.stdout.toString().trim()
  t.match(
    readFileSync('/proc/self/mountinfo', 'utf8'),
    label,
    'the namespaces of the killed run still exist',
  )
  removeStale()
  t.same(leftovers(label), [])
})

t.test('a lab prints the longest pause of each agent when it closes', async (t) => {
  const lab = await openLab({ hosts: 3 })
  t.teardown(() => lab.close())
  const [paused, killed] = await Promise.all([startAgent(lab.host(0)), startAgent(lab.host(1))])
  paused.pause()
  await sleep(2_000)
  paused.resume()
  await killed.kill()

  const printed = t.capture(console, 'log')
  lab.close()
  const [first = '', ...others] = printed().map(({ args }) => String(args[0]))
  const seconds = /^# longest pause of the agent on n1: ([\d.]+) s$/.exec(first)?.[1]
  t.ok(Number(seconds) >= 1, first)
  t.strictSame(others, ['# longest pause of the agent on n2: unknown (the agent is not running)'])
})
