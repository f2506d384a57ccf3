// Tests the route from a host label to a container. Node n1 uses Docker, n2 does not, n3 runs a
// released agent, and n4 is a client. In `make soak`, the release is too old for domains. No service
// publishes or specifies a port, and no ACME server is used.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { importTestImages } from '../../support/images/images.ts'
import { isAtLeast, releasedSkipReason, selectOlderOrLast } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { openMixedCluster } from '../support/mixed-cluster.ts'
import { shell } from '../support/one-node.ts'

const commit = selectOlderOrLast('521d9f5')
const lack = await releasedSkipReason(commit)
if (lack !== undefined) {
  t.plan(0, lack)
  process.exit(0)
}
const cluster = await openMixedCluster(commit)
t.teardown(() => cluster.lab.close())
const releases = ['present', 'present', 'released'] as const
await Promise.all(releases.map((release, place) => cluster.put(place, release)))
// The long heartbeat period prevents nodes from being marked as down on a busy machine.
await cluster.must(0, 'swarm', 'init', '--acme', 'off', '--dispatcher-heartbeat', '10s')
const token = await cluster.must(0, 'token', 'worker', '-q')
for (const place of [1, 2]) {
  await cluster.must(place, 'join', token)
  await importTestImages(cluster.agent(place))
}
await cluster.awaitNodes((lines) => lines.filter(({ status }) => status === 'Ready').length === 3)
const root = join(cluster.lab.directory, 'root.crt')

/**
 * Returns a script that serves a page with the node's name and the port on each of the addresses.
 */
function serving(...addresses: readonly string[]): string {
  const servers = addresses.map((address) => `httpd -p ${address} -h /www`).join('; ')
  return `mkdir -p /www; echo $NODE ${addresses[0]} >/www/index.html; ${servers}; trap 'exit 0' TERM; sleep 1000000 & wait`
}

/** Waits until the node has served each of the pages over HTTPS. */
async function awaitPages(place: number, pages: readonly string[]): Promise<void> {
  const { address } = cluster.lab.host(place)
  const words = ['--cacert', root, '--resolve', `shop.lan:443:${address}`, 'https://shop.lan/']
  const seen = new Set<string>()
  const describe = (): string => [...seen].join('\n')
  await waitFor({ what: `${pages} from n${place + 1}`, timeoutMs: 90_000, describe }, async () => {
    const { stdout, stderr } = await cluster.lab.host(3).run(['curl', '-sS', '-m', '15', ...words])
    seen.add((stdout + stderr).trim())
    return pages.every((page) => seen.has(page))
  })
}

/** Waits until the output of `host ls` matches the pattern. */
async function awaitListed(wanted: RegExp): Promise<void> {
  let said = ''
  const describe = async (): Promise<string> =>
    `${said}${await cluster.must(0, 'service', 'ps', '--no-trunc', 'shop')}`
  await waitFor({ what: `${wanted}`, timeoutMs: 90_000, describe }, async () => {
    const { stdout, stderr } = await cluster.cli(0, 'host', 'ls')
    said = stdout + stderr
    return wanted.test(said)
  })
}

async function checkClosed(t: Test, place: number): Promise<void> {
  const { address } = cluster.lab.host(place)
  for (const port of [80, 443]) {
    const curl = ['curl', '-s', '-m', '15', `http://${address}:${port}`]
    const what = `port ${port} to be closed`
    await t.resolves(
      waitFor(
        { what, timeoutMs: 60_000 },
        async () => (await cluster.lab.host(3).run(curl)).code === 7,
      ),
    )
  }
}

function change(...words: readonly string[]): Promise<string> {
  return cluster.must(0, 'service', 'update', '--detach', ...words, 'shop')
}

function run(...addresses: readonly string[]): Promise<string> {
  return change('--args', `-c "${serving(...addresses)}"`)
}

await t.test(
  'adding a label to a running service routes to its tasks without restarting them',
  async (t) => {
    await cluster.must(0, 'network', 'create', '--driver', 'overlay', 'back')
    await cluster.must(
      ...[0, 'service', 'create', '--detach', '--name', 'shop', '--mode', 'global'],
      ...['--network', 'back', '--env', 'NODE={{.Node.Hostname}}', '--entrypoint', 'sh'],
      ...['--update-parallelism', '0', shell, '-c', serving('3000', '127.0.0.1:9229')],
    )
    await cluster.awaitRunning('shop', 3)
    const containers = (): Promise<unknown> =>
      Promise.all([0, 1, 2].map((at) => cluster.containers(at)))
    const before = await containers()
    await change('--label-add', 'skep.host=shop.lan')
    await awaitListed(/shop:3000 +from the internal CA/)
    writeFileSync(root, await cluster.must(0, 'host', 'ca'))
    if (isAtLeast(commit, '5ce05ce3')) {
      for (const place of [0, 1, 2]) await awaitPages(place, ['n1 3000', 'n2 3000', 'n3 3000'])
    } else {
      await awaitListed(
        /tasks of shop on n3 receive no requests for shop.lan: upgrade the agent on those nodes/,
      )
      for (const place of [0, 1]) await awaitPages(place, ['n1 3000', 'n2 3000'])
    }
    t.same(await containers(), before)
  },
)

await t.test('a node with the released agent serves the name once it is upgraded', async (t) => {
  const before = await cluster.containers(2)
  await cluster.put(2, 'present')
  await awaitPages(2, ['n1 3000', 'n3 3000'])
  await awaitPages(0, ['n3 3000'])
  t.same(await cluster.containers(2), before)
})

await t.test('a warning is shown if the port of a service cannot be determined', async (t) => {
  await run('127.0.0.1:3000')
  await awaitListed(/shop listens on 3000 only at localhost/)
  await run('3000', '9229')
  await awaitListed(
    /shop listens on 3000 and 9229: specify which port to use, as in skep.host=shop.lan:3000/,
  )
  await run('8080')
  await awaitPages(0, ['n1 8080', 'n2 8080'])
  t.match(await cluster.cli(0, 'host', 'ls'), { stdout: /shop:8080/, stderr: /^$/ })
})

await t.test(
  'a locked manager reports that it does not serve the name, and other nodes keep serving it',
  async (t) => {
    await cluster.must(0, 'swarm', 'update', '--autolock=true')
    const key = await cluster.must(0, 'swarm', 'unlock-key', '-q')
    await cluster.put(0, 'present')
    const { stdout, stderr } = await cluster.cli(0, 'info')
    t.match(stdout + stderr, 'is locked, so it cannot serve HTTPS for shop.lan')
    await checkClosed(t, 0)
    await awaitPages(1, ['n2 8080'])
    t.match(await cluster.agent(0).cliWith(key, 'swarm', 'unlock'), { code: 0 })
    await awaitPages(0, ['n1 8080'])
  },
)

await t.test(
  'after a power loss, a node serves the name from its disk without a manager',
  async (t) => {
    // An agent writes all of its state to disk before it exits.
    await cluster.agent(1).stop()
    await cluster.agent(0).stop()
    await cluster.lab.host(1).powerOff()
    await cluster.lab.host(1).powerOn()
    await cluster.agent(1).start()
    await awaitPages(1, ['n2 8080'])
    const grep = [
      'grep',
      '-r',
      '-l',
      'PRIVATE KEY',
      join(cluster.agent(1).stateDirectory, 'worker'),
    ]
    t.match(
      await cluster.lab.host(1).run(grep),
      { code: 1 },
      'the private key is encrypted on disk',
    )
  },
)

await t.test('a node that leaves the cluster stops serving', async (t) => {
  await cluster.must(1, 'swarm', 'leave')
  await checkClosed(t, 1)
})
