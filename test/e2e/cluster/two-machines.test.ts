// Follows docs/two-machines.md: two managers lose their link, one of them dies, the survivor reboots
// and is recovered, and the partner returns.

import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const timeoutMs = 60_000
const floating = '10.99.0.50'

const cluster = await openBareCluster(t, { managers: 2, workers: 0 })
const { lab } = cluster

function create(name: string, ...words: readonly string[]): Promise<string> {
  return cluster.must(0, 'service', 'create', '-d', '--no-resolve-image', '--name', name, ...words)
}

await cluster.must(0, 'network', 'create', '--driver', 'overlay', 'net')
await create(
  'web',
  ...['--mode', 'global', '--network', 'net', '--hostname', '{{.Node.Hostname}}'],
  ...['--publish', '8080:8080', '--label', 'skep.host=shop.test:8080'],
  ...['--label', 'skep.host.https=local', web1],
)
await create('db', '--constraint', 'node.hostname==n2', '--mount', 'src=data,dst=/data', web1)
await cluster.must(0, 'address', 'add', floating)
await cluster.awaitRunning('web', 2)
await cluster.awaitRunning('db', 1)
await cluster.must(0, 'service', 'update', '-d', '--constraint-rm', 'node.hostname==n2', 'db')

/** Waits until `read` returns a text that matches, and returns that text. */
async function awaitText(pattern: RegExp, read: () => Promise<string>): Promise<string> {
  let text = ''
  await waitFor({ what: `${pattern}`, timeoutMs, everyMs: 200, describe: () => text }, async () => {
    text = await read()
    return pattern.test(text)
  })
  return text
}

function awaitStatus(place: number, pattern: RegExp): Promise<string> {
  return awaitText(pattern, async () => (await cluster.cli(place, 'status')).stdout)
}

/** Runs a script in the service's container on a node, and returns its output. */
async function inTask(place: number, service: string, script: string): Promise<string> {
  const filter = `label=com.docker.swarm.service.name=${service}`
  const id = await cluster.must(place, 'container', 'ls', '-q', '--filter', filter)
  const { stdout, stderr } = await cluster.cli(place, 'container', 'exec', id, 'sh', '-c', script)
  return stdout + stderr
}

/** Returns a script that makes a request for each word, and lists who answered, or "failed". */
function askEach(words: string, request: string): string {
  const once = `${request} | grep -o 'on n[0-9]' || { echo failed; break; }`
  return `for each in ${words}; do ${once}; done | sort -u | xargs`
}

/** Waits until the container on a node finds exactly these nodes by DNS and by virtual IP. */
async function awaitInside(place: number, pattern: RegExp): Promise<void> {
  const addresses = `$(nslookup -type=a tasks.web | sed -n 's/^Address: //p')`
  for (const hosts of [addresses, 'web '.repeat(20)]) {
    const script = askEach(hosts, 'timeout 2 wget -qO- http://$each:8080/')
    await awaitText(pattern, () => inTask(place, 'web', script))
  }
}

/** Waits until an outside client reaches exactly these nodes by published port and by HTTPS. */
async function awaitOutside(pattern: RegExp): Promise<void> {
  for (const target of [
    `http://${floating}:8080/`,
    `--insecure --resolve shop.test:443:${floating} https://shop.test/`,
  ]) {
    const script = askEach('1 2 3 4 5 6', `curl --silent --max-time 2 ${target}`)
    await awaitText(pattern, async () => (await lab.runOnSwitch(['sh', '-c', script])).stdout)
  }
}

const [both, onlyN1, onlyN2] = [/^on n1 on n2$/m, /^on n1$/m, /^on n2$/m]
const lostQuorum = /quorum lost: 1 of 2 managers.*switched off.*NEVER RECOVER ON BOTH MANAGERS/s

await t.test('two healthy managers share the load, and status names the limit', async () => {
  await awaitStatus(0, /The cluster has two managers.*--availability drain/)
  await awaitOutside(both)
  await awaitInside(0, both)
  await awaitText(/kept/, () => inTask(1, 'db', 'echo kept > /data/file; cat /data/file'))
})

await t.test('after a cable is cut, each side uses its own tasks until the repair', async () => {
  lab.host(1).cut()
  await Promise.all([awaitInside(0, onlyN1), awaitInside(1, onlyN2), awaitOutside(onlyN1)])
  await Promise.all([awaitStatus(0, lostQuorum), awaitStatus(1, lostQuorum)])
  lab.host(1).repair()
  await Promise.all([awaitInside(0, both), awaitOutside(both)])
  await Promise.all([cluster.awaitAllReady(0), cluster.awaitAllReady(1)])
})

await t.test('the survivor of a dead machine serves again after a reboot', async () => {
  await cluster.must(1, 'node', 'update', '--label-add', 'confirmed=yes', 'n1')
  for (const host of lab.hosts.toReversed()) {
    await host.powerOff()
    host.resetNetwork()
  }
  lab.host(1).cut()
  await lab.host(0).powerOn()
  await cluster.start(0)
  await Promise.all([awaitOutside(onlyN1), awaitInside(0, onlyN1), awaitStatus(0, lostQuorum)])
})

await t.test('a recovery keeps every change, and a task waits for its volume', async (t) => {
  await cluster.must(0, 'recover')
  t.equal(await cluster.must(0, 'node', 'inspect', '-f', '{{.Spec.Labels.confirmed}}', 'n1'), 'yes')
  await awaitStatus(0, /db\.1 is waiting for n2 \(down\), which stores its volume data/)
})

await t.test('the partner returns as a worker with its volume, and can be promoted', async () => {
  lab.host(1).repair()
  await lab.host(1).powerOn()
  await cluster.start(1)
  await cluster.awaitNodes((lines) =>
    lines.some((n) => n.hostname === 'n2' && n.status === 'Ready' && n.manager === ''),
  )
  await cluster.must(0, 'node', 'promote', 'n2')
  await awaitText(/kept/, () => inTask(1, 'db', 'cat /data/file'))
  await Promise.all([awaitOutside(both), awaitInside(0, both)])
  await awaitStatus(1, /The cluster has two managers/)
})
