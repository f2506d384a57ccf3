// Tests two common ways to publish a port, on five nodes in two subnets. A browser loads a page
// from every node during a rolling update, and a second service publishes a port in host mode.

import { join } from 'node:path'
import t from 'tap'
import { importImage, visitImage } from '../../support/images/images.ts'
import { waitFor } from '../../support/wait.ts'
import type { Visit } from '../support/browser.program.ts'
import { openCluster } from '../support/cluster.ts'

const cluster = await openCluster(t, { managers: 3, workers: 2, farHosts: 2 })
for (const engine of cluster.engines) {
  for (const tag of ['1.0', '2.0']) await importImage(engine, visitImage(tag))
}
const { hosts } = cluster.lab
/** The index of the node that runs no tasks. */
const idle = 4
const urls = hosts.map(({ address }) => `http://${address}:8080/`)
const nodes = await cluster.nodes()
const idOf = (place: number): string =>
  nodes.find(({ hostname }) => hostname === hosts[place]?.name)?.id ?? ''
await cluster.must(0, 'node', 'update', '--availability', 'drain', idOf(idle))

const pattern = /^version (\d\.\d) on [0-9a-f]{12} for \[?([0-9a-f.:]+)\]?\.$/

t.test('a browser loads the page from every node throughout a rolling update', async (t) => {
  await cluster.must(
    ...([0, 'service', 'create', '--detach', '--name', 'web-fe', '-p', '8080:8080'] as const),
    ...['--replicas', '5', 'skep/visit:1.0'],
  )
  await cluster.awaitRunning('web-fe', 5)
  // The browser runs on the switch between the two subnets, so no node's network rules affect it.
  const program = join(import.meta.dirname, '../support/browser.program.ts')
  const browser = cluster.lab.startOnSwitch('browser', [
    ...[process.execPath, '--disable-warning=ExperimentalWarning', program],
    ...[join(cluster.lab.directory, 'profile'), ...urls],
  ])
  const visits = (): readonly Visit[] =>
    browser
      .log()
      .split('\n')
      .filter((line) => line.startsWith('{') && line.endsWith('}'))
      .map((line) => JSON.parse(line) as Visit)
  const seen = (version: string): Promise<true> =>
    waitFor(
      {
        what: `version ${version} on all nodes`,
        timeoutMs: 120_000,
        describe: () => browser.log().slice(-2_000),
      },
      () => {
        if (!browser.isRunning) throw new Error(browser.log())
        const shown = visits().filter(({ text = '' }) => pattern.exec(text)?.[1] === version)
        return urls.every((url) => shown.some((visit) => visit.url === url)) || undefined
      },
    )
  await seen('1.0')
  await cluster.must(
    ...([0, 'service', 'update', '--detach', '--image', 'skep/visit:2.0'] as const),
    ...['--update-parallelism', '2', '--update-delay', '2s', 'web-fe'],
  )
  await seen('2.0')
  await browser.stop()
  t.same(
    visits().filter(({ text = '' }) => !pattern.test(text)),
    [],
    `each of ${visits().length} visits has shown the page`,
  )
  t.comment(visits().at(-1)?.text ?? '')
  await cluster.must(0, 'service', 'rm', 'web-fe')
})

t.test('a host-mode port responds only on nodes that run a task', async (t) => {
  await cluster.must(0, 'network', 'create', '--driver', 'overlay', 'uber-net')
  await cluster.must(
    ...([0, 'service', 'create', '--detach', '--name', 'uber-svc', '--network'] as const),
    ...['uber-net', '--publish', 'published=8080,target=8080,mode=host', '--replicas', '12'],
    'skep/visit:1.0',
  )
  // Only one task per node can use the port, so the four active nodes run four of the twelve tasks.
  await cluster.awaitRunning('uber-svc', 4)
  const pages = (): Promise<readonly string[]> =>
    Promise.all(
      hosts.map(async (host) => {
        const page = await host.fetch(`http://${host.address}:8080/`).catch(() => 'none')
        return /version \d\.\d/.exec(page)?.[0] ?? page
      }),
    )
  const shows = (version: string): Promise<unknown> =>
    waitFor({ what: `${version} on four nodes`, timeoutMs: 90_000 }, async () => {
      const wanted = hosts.map((_, place) => (place === idle ? 'none' : version))
      return String(await pages()) === String(wanted) || undefined
    })
  await shows('version 1.0')
  const waiting = await cluster.must(0, 'service', 'ps', '--no-trunc', 'uber-svc')
  t.match(
    waiting,
    /Pending .*(host-mode port|8080)/,
    'the other eight tasks show why they are pending',
  )
  await cluster.must(
    ...([0, 'service', 'update', '--detach', '--image', 'skep/visit:2.0'] as const),
    ...['--update-parallelism', '2', '--update-delay', '1s', 'uber-svc'],
  )
  await shows('version 2.0')
})
