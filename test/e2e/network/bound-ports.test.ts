// Tests that a port that is bound to an address can be reached only at that address.

import { existsSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openBareCluster(t, { managers: 1, workers: 1 })
const [manager, worker] = [cluster.lab.host(0), cluster.lab.host(1)]
type Host = typeof manager

/** Returns the HTTP status, or "000" if the connection fails. */
async function statusOf(from: Host, place: string, ...flags: readonly string[]): Promise<string> {
  const quiet = ['--silent', '--output', '/dev/null', '--write-out', '%{http_code}']
  return (await from.run(['curl', ...quiet, '--max-time', '3', ...flags, `http://${place}/`]))
    .stdout
}

async function awaitStatus(from: Host, place: string, status = '200'): Promise<void> {
  const describe = (): Promise<string> => statusOf(from, place)
  await waitFor(
    { what: `status ${status} from ${place} on ${from.name}`, timeoutMs: 30_000, describe },
    async () => (await describe()) === status,
  )
}

async function must(host: Host, script: string): Promise<void> {
  const { code, stderr } = await host.run(['sh', '-ec', script])
  if (code !== 0) throw new Error(`${script}: ${stderr}`)
}

async function deploy(ports: readonly unknown[]): Promise<void> {
  const placement = { constraints: [`node.hostname==${worker.name}`] }
  const services = { web: { image: web1, ports, deploy: { placement } } }
  const file = join(manager.directory, 'stack.json')
  writeFileSync(file, JSON.stringify({ version: '3.8', services }))
  await cluster.must(0, 'stack', 'deploy', '--detach', '--resolve-image=never', '-c', file, 'shop')
}

const lateAddress = '10.77.0.1'

t.test('deploying a stack again with addresses closes its open port', async (t) => {
  await deploy(['8080:8080'])
  await awaitStatus(manager, `${worker.address}:8080`)
  await deploy([
    ...['127.0.0.1:8080:8080', '[::1]:8080:8080', '0.0.0.0:8084:8080', '[::]:8086:8080'],
    ...[`${manager.address}:8081:8080`, `${lateAddress}:8082:8080`],
    { host_ip: '127.0.0.1', published: 8083, target: 8080, mode: 'host' },
  ])
  await awaitStatus(worker, '127.0.0.1:8083')
  for (const host of [manager, worker]) {
    for (const place of ['127.0.0.1:8080', '[::1]:8080', '127.0.0.1:8084', '[::1]:8086']) {
      await awaitStatus(host, place)
    }
  }
  await awaitStatus(worker, `${manager.address}:8081`)
  const closed = [
    ...[`${worker.address}:8080`, `${manager.address}:8080`, `[${worker.address6}]:8080`],
    ...['127.0.0.2:8080', `${worker.address}:8081`, `${worker.address}:8083`, '127.0.0.1:8083'],
    ...['[::1]:8084', '127.0.0.1:8086'],
  ]
  for (const place of closed) t.equal(await statusOf(manager, place), '000', place)
  t.match(await cluster.must(0, 'service', 'ls'), '[::1]:8080->8080/tcp')
})

t.test('status reports an address that no node has, until the address appears', async () => {
  const isReported = async (): Promise<boolean> =>
    (await cluster.cli(0, 'status')).stdout.includes(`${lateAddress}:8082/tcp`)
  await waitFor({ what: 'the problem in status', timeoutMs: 30_000 }, isReported)
  await must(worker, `ip address add ${lateAddress}/32 dev eth0`)
  await awaitStatus(worker, `${lateAddress}:8082`)
  await waitFor({ what: 'a clean status', timeoutMs: 30_000 }, async () => !(await isReported()))
})

t.test('port 80 on an address is not opened by the proxy for host names', async (t) => {
  await cluster.must(
    0,
    ...['service', 'update', '--detach', '--no-resolve-image', 'shop_web'],
    ...['--publish-add', '127.0.0.1:80:8080', '--label-add', 'skep.host=shop.lan:8080'],
  )
  await awaitStatus(manager, `${worker.address}:80`, '404')
  await awaitStatus(worker, '127.0.0.1:80')
  t.match(await statusOf(manager, `${worker.address}:80`, '-H', 'Host: shop.lan'), /^(200|30.)$/)
  t.equal(await statusOf(worker, '127.0.0.2:80'), '404')
  t.equal(await statusOf(worker, '127.0.0.1:8080'), '200', 'the other ports are kept')

  await cluster.must(0, 'service', 'update', '--detach', '--label-rm', 'skep.host', 'shop_web')
  await awaitStatus(manager, `${worker.address}:80`, '000')
  await awaitStatus(worker, '127.0.0.1:80')
})

const askProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (bytes) => { process.stdout.write(bytes); process.exit(0) })
socket.send('bee', Number(process.argv[2]), process.argv[1])
setTimeout(() => process.exit(1), 700)
`

const echoProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (bytes, from) => socket.send(bytes, from.port, from.address))
socket.bind(53)
`

t.test('a UDP port on 127.0.0.1 answers only there', async (t) => {
  const lend = (path: string, target = path): readonly string[] => [
    '--mount',
    `type=bind,source=${path},target=${target},readonly`,
  ]
  await cluster.must(
    0,
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', 'echo'],
    ...['/usr', '/lib', '/lib64'].filter((path) => existsSync(path)).flatMap((path) => lend(path)),
    ...lend(dirname(process.execPath), '/lent'),
    ...['-p', '127.0.0.1::53/udp', web1, '/lent/node', '-e', echoProgram],
  )
  const ask = async (address: string): Promise<string> =>
    (await manager.run([process.execPath, '-e', askProgram, address, '30000'])).stdout
  await waitFor(
    { what: 'response', timeoutMs: 30_000 },
    async () => (await ask('127.0.0.1')) !== '',
  )
  t.equal(await ask(manager.address), '')
})

t.test('route_localnet does not let a neighbor reach a loopback port', async (t) => {
  const listen = `require('node:http').createServer((_, it) => it.end()).listen(8090, '127.0.0.1')`
  worker.start('ordinary', [process.execPath, '-e', listen])
  const allow = 'echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet'
  await must(worker, allow)
  await must(
    manager,
    `${allow}
    ip route add 127.0.0.1 via ${worker.address} src ${manager.address} table 77
    ip rule add pref 10 to 127.0.0.1 lookup 77
    ip rule add pref 20 lookup local
    ip rule delete pref 0`,
  )
  // An ordinary listener on 127.0.0.1 is reachable, which shows that the packets arrive.
  await awaitStatus(manager, '127.0.0.1:8090')
  for (const port of [8080, 8083]) t.equal(await statusOf(manager, `127.0.0.1:${port}`), '000')
})
