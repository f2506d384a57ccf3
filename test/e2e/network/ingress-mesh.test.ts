// Tests the routing mesh. A published port responds on every node, whether the task runs on a
// manager, on a worker, or on a worker that cannot be dialed. No request may be lost while tasks
// start and stop.

import { writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import type { IngressJson } from '../../../agent/cli/api-json.ts'
import { waitFor } from '../../support/wait.ts'
import { openCluster } from '../support/cluster.ts'
import { shell, web1, web2 } from '../support/one-node.ts'
import { startTraffic, type Traffic } from '../support/traffic.ts'

const [manager, worker, hidden] = [0, 1, 2]
const cluster = await openCluster(t, { managers: 1, workers: 1, spares: 1 })
cluster.lab.host(hidden).putBehindNat()
const token = await cluster.must(manager, 'token', 'worker', '-q')
await cluster.must(hidden, 'join', token)

const places = [manager, worker, hidden]
const nameOf = (place: number): string => cluster.lab.host(place).name
const client = cluster.lab.host(manager)

/**
 * Fetches the page from a node's own address. The request is sent from that node, because no other
 * client can reach the hidden node.
 */
function page(place: number, port = 8080): Promise<string> {
  const host = cluster.lab.host(place)
  return waitFor({ what: `page on ${nameOf(place)}:${port}`, timeoutMs: 20_000 }, () =>
    host.fetch(`http://${host.address}:${port}/`),
  )
}

t.test('the port of a single task responds on every node, wherever the task runs', async (t) => {
  for (const place of places) {
    const name = `on-${nameOf(place)}`
    const port = 8080 + place
    await cluster.must(
      ...([manager, 'service', 'create', '--detach', '--name', name] as const),
      ...['-p', `${port}:8080`, '--constraint', `node.hostname==${nameOf(place)}`, web1],
    )
    await cluster.awaitRunning(name, 1)
    for (const other of places) {
      const text = await page(other, port)
      t.match(text, 'ddd-web version 1.0', `${nameOf(other)} reaches ${nameOf(place)}`)
    }
  }
})

t.test('a large body arrives intact across nodes', async (t) => {
  const script =
    'mkdir /www; dd if=/dev/urandom of=/www/body bs=1M count=24 2>/dev/null; sha256sum /www/body; exec httpd -f -p 8080 -h /www'
  await cluster.must(
    ...([manager, 'service', 'create', '--detach', '--name', 'big', '-p', '9000:8080'] as const),
    ...['--constraint', `node.hostname==${nameOf(hidden)}`, shell, 'sh', '-c', script],
  )
  await cluster.awaitRunning('big', 1)
  const sum = await waitFor({ what: 'checksum in the logs', timeoutMs: 20_000 }, async () => {
    const logs = await cluster.must(manager, 'service', 'logs', '--raw', 'big')
    return /[0-9a-f]{64}/.exec(logs)?.[0]
  })
  for (const place of places) {
    const host = cluster.lab.host(place)
    const fetched = await host.run([
      ...['sh', '-c', `curl --silent --fail http://${host.address}:9000/body | sha256sum`],
    ])
    t.match(fetched.stdout, sum, `through ${nameOf(place)}`)
  }
})

const echoProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (bytes, from) => socket.send('echo ' + bytes, from.port, from.address))
socket.bind(5353)
process.on('SIGTERM', () => process.exit(0))
`
const askProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (bytes) => { console.log(String(bytes)); process.exit(0) })
socket.send('bee', 5353, process.argv[1])
setTimeout(() => process.exit(1), 1000)
`

t.test('UDP datagrams and their responses are forwarded between nodes', async (t) => {
  const lend = (path: string, target = path): readonly string[] => [
    ...['--mount', `type=bind,source=${path},target=${target},readonly`],
  ]
  const program = join(cluster.lab.host(worker).directory, 'echo.cjs')
  writeFileSync(program, echoProgram)
  await cluster.must(
    ...([
      manager,
      'service',
      'create',
      '--detach',
      '--name',
      'echo',
      '-p',
      '5353:5353/udp',
    ] as const),
    ...['--constraint', `node.hostname==${nameOf(worker)}`, ...lend(program, '/echo.cjs')],
    ...[...lend(dirname(process.execPath), '/lent'), ...lend('/usr'), ...lend('/lib')],
    ...[...lend('/lib64'), shell, '/lent/node', '/echo.cjs'],
  )
  await cluster.awaitRunning('echo', 1)
  for (const place of places) {
    const host = cluster.lab.host(place)
    const answer = await waitFor(
      { what: `echo through ${nameOf(place)}`, timeoutMs: 20_000 },
      async () => {
        const asked = await host.run([process.execPath, '-e', askProgram, host.address])
        return asked.code === 0 ? asked.stdout.trim() : undefined
      },
    )
    t.equal(answer, 'echo bee')
  }
})

t.test('tasks move to other nodes under load, and no request is lost', async (t) => {
  await cluster.must(
    ...([manager, 'service', 'create', '--detach', '--name', 'web', '-p', '8000:8080'] as const),
    ...['--replicas', '4', '--update-parallelism', '2', '--update-order', 'start-first'],
    ...['--update-monitor', '100ms', web1],
  )
  await cluster.awaitRunning('web', 4)
  // With client affinity, one client reaches the same task through both nodes. Changing the label
  // does not replace the tasks.
  const label = (text: string): Promise<string> =>
    cluster.must(
      ...([manager, 'service', 'update', '--detach', '--label-add'] as const),
      ...[`skep.ingress.affinity=${text}`, 'web'],
    )
  const answering = async (): Promise<number> => {
    const urls = [manager, worker, manager, worker, manager, worker].map(
      (place) => `http://${cluster.lab.host(place).address}:8000/`,
    )
    const seen = new Set<string>()
    for (const url of urls) seen.add(await client.fetch(url))
    return seen.size
  }
  await label('client')
  await waitFor({ what: 'one task for one client', timeoutMs: 20_000 }, async () => {
    return (await answering()) === 1
  })
  await label('none')
  await waitFor({ what: 'several tasks again', timeoutMs: 20_000 }, async () => {
    return (await answering()) > 1
  })
  const traffic = await startTraffic(client, {
    url: `http://${client.address}:8000/`,
    ratePerSecond: 60,
    kind: 'fresh',
  })
  await cluster.must(manager, 'service', 'update', '--detach', '--image', web2, 'web')
  const isNew = {
    isSo: (tasks: readonly { Spec: { ContainerSpec: { Image: string } } }[]) =>
      tasks.every((task) => task.Spec.ContainerSpec.Image.startsWith(web2)),
  }
  await cluster.awaitRunning('web', 4, isNew)
  const nodes = await cluster.nodes()
  const drained = nodes.find(({ hostname }) => hostname === nameOf(worker))?.id ?? ''
  await cluster.must(manager, 'node', 'update', '--availability', 'drain', drained)
  await cluster.awaitRunning('web', 4, {
    isSo: (tasks) => tasks.every(({ NodeID }) => NodeID !== drained),
  })
  await cluster.must(manager, 'service', 'scale', '--detach', 'web=1')
  await cluster.awaitRunning('web', 1)
  const seen = await traffic.stop()
  t.same(seen.lost, [], `${seen.answered} of ${seen.sent} answered`)
  if (seen.lost.length > 0) {
    t.comment(`slowest ${seen.slowestMs} ms`)
    t.comment(await cluster.must(manager, 'service', 'inspect', '--pretty', 'web'))
    for (const agent of cluster.agents) t.comment(agent.log().slice(-4_000))
  }
  t.ok(seen.answered > 100, `${seen.answered} requests`)
  t.match(seen.versions, { '2.0': /\d+/ })

  const [{ Ingress }] = JSON.parse(
    await cluster.must(manager, 'service', 'inspect', 'web'),
  ) as readonly [{ readonly Ingress: IngressJson }]
  const [port] = Ingress.Ports ?? []
  t.equal(Ingress.Missed, undefined, 'all nodes have responded, including the hidden node')
  t.equal(port?.Nodes?.length, places.length)
  t.ok((port?.Connections ?? 0) >= seen.answered, `${port?.Connections} connections counted`)
  const metrics = await cluster.agent(manager).request({ path: '/skep/metrics' })
  t.match(metrics.body, /^skep_ingress_connections_total\{service="web",port="8000",.*\} \d+$/m)
})

/**
 * Causes a failure, and returns a predicate for the lost requests that were not in flight at that
 * moment. The number of requests in flight has no limit, because it grows when a node is slow.
 */
async function inject(fail: () => unknown): Promise<(lost: Traffic['lost'][number]) => boolean> {
  const beganAtMs = Date.now()
  await fail()
  const endedAtMs = Date.now()
  return ({ sentAtMs, lostAtMs }) => lostAtMs < beganAtMs || sentAtMs > endedAtMs
}

t.test('killing an agent under load loses only the requests in flight to its task', async (t) => {
  await cluster.must(manager, 'node', 'update', '--availability', 'active', nameOf(worker))
  await cluster.must(
    ...([manager, 'service', 'create', '--detach', '--name', 'all', '-p', '8100:8080'] as const),
    ...['--mode', 'global', web1],
  )
  await cluster.awaitRunning('all', places.length)
  const traffic = await startTraffic(client, {
    url: `http://${client.address}:8100/`,
    ratePerSecond: 60,
    kind: 'fresh',
  })
  const isUnexpected = await inject(() => cluster.agent(worker).kill())
  await cluster.agent(worker).start()
  await cluster.awaitRunning('all', places.length)
  const { lost, answered } = await traffic.stop()
  t.strictSame(lost.filter(isUnexpected), [], `${lost.length} requests were lost`)
  t.ok(answered > 60, `${answered} answered`)
  await cluster.must(manager, 'service', 'rm', 'all')
})

const readProgram = `
const socket = require('node:net').connect(9100, process.argv[1])
socket.write('GET /body HTTP/1.0\\r\\n\\r\\n')
socket.once('data', () => console.log('begun'))
socket.on('data', () => {
  socket.pause()
  setTimeout(() => socket.resume(), 5)
})
socket.on('error', ({ code }) => console.log('broken by ' + code))
socket.on('end', () => console.log('ended'))
setInterval(() => {}, 1000)
`

t.test(
  'a client that reads from a disconnected node gets a reset when its task is replaced',
  async (t) => {
    await cluster.must(manager, 'node', 'update', '--availability', 'active', nameOf(worker))
    // The body is much larger than all buffers along the path.
    const script =
      'mkdir /www; dd if=/dev/zero of=/www/body bs=1M count=0 seek=2000; exec httpd -f -p 8080 -h /www'
    await cluster.must(
      ...([manager, 'service', 'create', '--detach', '--name', 'long', '-p', '9100:8080'] as const),
      ...['--constraint', `node.hostname==${nameOf(worker)}`, shell, 'sh', '-c', script],
    )
    await cluster.awaitRunning('long', 1)
    const reader = client.start('reader', [process.execPath, '-e', readProgram, client.address])
    const describe = (): string => reader.log()
    await waitFor({ what: 'first bytes', timeoutMs: 20_000, describe }, () =>
      reader.log().includes('begun'),
    )
    cluster.lab.host(worker).cut()
    const constraint = `--constraint-rm=node.hostname==${nameOf(worker)}`
    await cluster.must(manager, 'service', 'update', '--detach', constraint, 'long')
    const end = await waitFor({ what: 'end of the stream', timeoutMs: 60_000, describe }, () => {
      return /(broken by \w+|ended)/.exec(reader.log())?.[1]
    })
    t.equal(end, 'broken by ECONNRESET')
    cluster.lab.host(worker).repair()
    await reader.stop()
  },
)

t.test(
  'when a node dies under load, other nodes take over and only requests in flight are lost',
  async (t) => {
    await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
    await cluster.must(
      ...([manager, 'service', 'create', '--detach', '--name', 'rest', '-p', '8200:8080'] as const),
      ...['--mode', 'global', web1],
    )
    await cluster.awaitRunning('rest', places.length)
    const url = `http://${client.address}:8200/`
    const traffic = await startTraffic(client, { url, ratePerSecond: 60, kind: 'fresh' })
    // A node that has just reconnected may be slow to serve its first page.
    const names = new Set<string>()
    await waitFor({ what: 'pages from all nodes', timeoutMs: 20_000, everyMs: 10 }, async () => {
      names.add(/ on (\w+)/.exec(await client.fetch(url))?.[1] ?? '')
      return names.size === places.length
    })
    // The link is cut first, because the node's kernel would otherwise close its connections cleanly.
    const isUnexpected = await inject(() => cluster.lab.host(worker).cut())
    await cluster.lab.host(worker).powerOff()
    await cluster.awaitNodes((lines) => {
      return lines.some(({ hostname, status }) => hostname === nameOf(worker) && status === 'Down')
    })
    const { lost, hosts } = await traffic.stop()
    t.strictSame(lost.filter(isUnexpected), [], `${lost.length} requests were lost`)
    t.equal(hosts.length, places.length, 'all three nodes have responded')
  },
)
