// Tests `network_mode`, `pid` and the other namespace keys of a Compose file on two nodes.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openBareCluster(t, { managers: 1, workers: 1 })
const worker = cluster.lab.host(1)
const onWorker = { placement: { constraints: ['node.role==worker'] } }
const idle = ['sh', '-c', "trap 'exit 0' TERM; sleep 1000 & wait"]

async function deploy(name: string, services: Record<string, object>): Promise<void> {
  const path = join(worker.directory, `${name}.yml`)
  const all = Object.entries(services).map(([key, each]) => [
    key,
    { image: web1, restart: 'always', ...each },
  ])
  writeFileSync(path, JSON.stringify({ services: Object.fromEntries(all) }))
  const flags = ['--rules', 'compose', '--resolve-image', 'never', '--detach', '-c', path]
  await cluster.must(0, 'stack', 'deploy', ...flags, name)
}

function eventually<T>(what: string, ask: () => Promise<T | undefined | false>): Promise<T> {
  const describe = (): string => cluster.agent(1).log().slice(-3_000)
  return waitFor({ what, timeoutMs: 60_000, everyMs: 100, describe }, ask)
}

/** Waits for the service's running container on the worker, other than the container `old`. */
function containerOf(service: string, old?: string): Promise<string> {
  const filters = JSON.stringify({ label: [`com.docker.swarm.service.name=${service}`] })
  const path = `/containers/json?filters=${encodeURIComponent(filters)}`
  return eventually(`container of ${service}`, async () => {
    const found = (await cluster.agent(1).json({ path })) as { Id: string }[]
    return found.find(({ Id }) => Id !== old)?.Id
  })
}

function inside(container: string, script: string): Promise<string> {
  return cluster.must(1, 'container', 'exec', container, 'sh', '-c', script)
}

async function onHost(script: string): Promise<string> {
  return (await worker.run(['sh', '-c', script])).stdout.trim()
}

const linksOf = (names: string): string => `for n in ${names}; do readlink /proc/self/ns/$n; done`
const identity = `${linksOf('net')}; hostname; cat /etc/hosts /etc/resolv.conf`

t.test('a service joins the network of another service, and follows its restarts', async (t) => {
  await deploy('a', {
    vpn: { command: idle, ports: ['8099:8080'] },
    app: { network_mode: 'service:vpn', deploy: onWorker },
    // This guest ignores the stop signal, so it outlives its owner.
    slow: { network_mode: 'service:vpn', command: ['sleep', '1000'], stop_grace_period: '5m' },
  })
  const [vpn, app, slow] = [
    await containerOf('a_vpn'),
    await containerOf('a_app'),
    await containerOf('a_slow'),
  ]
  await inside(vpn, 'echo "options ndots:0" >> /etc/resolv.conf')
  t.equal(await inside(app, identity), await inside(vpn, identity))
  const url = `http://${cluster.lab.host(0).address}:8099`
  const awaitPage = () =>
    eventually('page', async () => /ddd-web/.test(await onHost(`curl -sm2 ${url}`)))
  await awaitPage()
  t.match(await eventually('name', () => inside(slow, 'wget -qO- http://vpn:8080')), /ddd-web/)

  await cluster.agent(1).restart('kill')
  t.equal(await containerOf('a_app'), app)
  await cluster.must(1, 'container', 'kill', vpn)
  const [vpn2, app2] = [await containerOf('a_vpn', vpn), await containerOf('a_app', app)]
  t.equal(await inside(app2, identity), await inside(vpn2, identity))
  t.notMatch(await inside(slow, 'cat /proc/net/dev'), /eth/, 'the old namespace has no way out')
  await awaitPage()

  await cluster.must(0, 'service', 'rm', 'a_vpn')
  const wait = /a_app\.1 is waiting for a_vpn to start, .* does not exist/
  await eventually('status', async () => wait.test((await cluster.cli(0, 'status')).stdout))
})

t.test("a container shares the node's namespaces, and leaves no process behind", async (t) => {
  const modes = { pid: 'host', ipc: 'host', uts: 'host', cgroup: 'host', userns_mode: 'host' }
  await deploy('b', {
    top: {
      ...modes,
      network_mode: 'host',
      // The child keeps the container's standard output open.
      command: ['sh', '-c', "trap 'echo last words; exit 3' TERM; sleep 4321 & wait"],
      healthcheck: { test: 'true', interval: '200ms' },
      restart: 'no',
      deploy: { ...onWorker, restart_policy: { condition: 'none' } },
    },
    alone: { network_mode: 'none', command: idle, deploy: onWorker },
  })
  await cluster.awaitRunning('b_top', 1)
  const top = await containerOf('b_top')
  const view = `${linksOf('pid ipc uts cgroup net')}; hostname; stat -c %d /dev/shm`
  t.equal(await inside(top, view), await onHost(view))
  t.notMatch(await inside(await containerOf('b_alone'), 'cat /proc/net/dev'), /eth/)

  const children = "pgrep -xf 'sleep 4321'"
  t.not(await onHost(children), '')
  await cluster.must(1, 'container', 'stop', top)
  t.equal(await cluster.must(1, 'container', 'inspect', '-f', '{{.State.ExitCode}}', top), '3')
  t.match(await cluster.must(1, 'container', 'logs', top), /last words/)
  await eventually('end of the child', async () => (await onHost(children)) === '')
})
