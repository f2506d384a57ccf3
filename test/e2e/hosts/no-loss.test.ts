// Sends 200 HTTPS requests per second to a host name, on keep-alive and new connections, while the
// service's tasks change. The cluster has three nodes with real Docker Engines, and the client
// never retries.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { importImage, visitImage } from '../../support/images/images.ts'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'
import { startTraffic, type Traffic } from '../support/traffic.ts'

const cluster = await openCluster(t, {
  managers: 1,
  workers: 2,
  spares: 1,
  initFlags: ['--acme', 'off'],
})
const client = cluster.lab.host(3)
const front = cluster.lab.host(0).address
const patience = { timeoutMs: 180_000 }
const must = (...words: readonly string[]): Promise<string> => cluster.must(0, ...words)

await must(
  ...['service', 'create', '--quiet', '--name', 'web', '--replicas', '3'],
  ...['--label', 'skep.host=web.lan', '--update-monitor', '1s', 'nigelpoulton/ddd-web:1.0'],
)
const root = await must('host', 'ca')

/** Waits until exactly `count` tasks are running and no other task is starting. */
async function running(count: number, isAllowed = (_node: string): boolean => true): Promise<void> {
  const words = ['--filter', 'desired-state=running', '--format', '{{.Node}} {{.CurrentState}}']
  await waitFor({ what: `${count} tasks`, ...patience }, async () => {
    const lines = (await must('service', 'ps', ...words, 'web'))
      .split('\n')
      .map((line) => line.split(' '))
    return (
      lines.length === count &&
      lines.every(([node = '', state]) => state === 'Running' && isAllowed(node))
    )
  })
}

function during(name: string, act: () => Promise<unknown>, lostMax = 0): Promise<unknown> {
  return t.test(name, async (t) => {
    const plan = { url: `https://${front}/`, site: ['web.lan', root], ratePerSecond: 100 } as const
    const clients = await Promise.all(
      (['kept', 'fresh'] as const).map((kind) => startTraffic(client, { ...plan, kind })),
    )
    await act()
    const seen: readonly Traffic[] = await Promise.all(clients.map(({ stop }) => stop()))
    const lost = seen.flatMap((one) => one.lost.map(({ why }) => why))
    const sent = seen.reduce((sum, one) => sum + one.sent, 0)
    const slowestMs = Math.round(Math.max(...seen.map((one) => one.slowestMs)))
    t.comment(`${lost.length} of ${sent} lost, the slowest took ${slowestMs} ms`)
    t.ok(seen.every((one) => one.answered + one.lost.length === one.sent))
    // Only a request whose response had already started may be lost, because it cannot be retried.
    t.same(
      lost.filter((why) => !/^(body: |socket hang up|read ECONNRESET)/.test(why)),
      [],
    )
    t.ok(lost.length <= lostMax, lost.join())
  })
}

await during('a rolling update loses no requests', async () => {
  await must('service', 'update', '--quiet', '--image', 'nigelpoulton/ddd-web:2.0', 'web')
})

await during('draining a node loses no requests', async () => {
  await must('node', 'update', '--availability', 'drain', 'n2')
  await running(3, (node) => node !== 'n2')
})

/**
 * The most requests that can be in flight: one on each keep-alive connection, and as many on new
 * connections.
 */
const inHandMax = 16

await during(
  'a killed task loses only responses that it had started',
  async () => {
    const engine = { host: cluster.engines[2]?.url ?? '' }
    const [id = ''] = (await mustDocker(engine, 'ps', '--quiet')).split('\n')
    await mustDocker(engine, 'kill', '--signal', 'KILL', id)
    await waitFor({ what: 'the failed state of the killed task', ...patience }, async () =>
      (await must('service', 'ps', '--format', '{{.CurrentState}}', 'web')).includes('Failed'),
    )
    await running(3)
  },
  inHandMax,
)

await t.test("a task on another node sees the client's own address", async (t) => {
  await importImage(present(cluster.engines[2], 'an engine'), visitImage('1'))
  await must(
    ...['service', 'create', '--quiet', '--name', 'visit', '--constraint', 'node.hostname==n3'],
    ...['--label', 'skep.host=web.lan/cgi-bin', '--label', 'skep.host.http=serve', 'skep/visit:1'],
  )
  const curl = [
    'curl',
    '--silent',
    '--fail',
    '--header',
    'Host: web.lan',
    `http://${front}/cgi-bin/index.cgi`,
  ]
  const page = await waitFor(
    { what: 'the page', ...patience },
    async () => (await client.run(curl)).stdout || undefined,
  )
  t.match(page, `${client.address}`)
})

await during(
  'a killed node loses only responses that it had started',
  async () => {
    await cluster.lab.host(2).powerOff()
    await running(3, (node) => node === 'n1')
  },
  inHandMax,
)
