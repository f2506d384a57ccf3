// A service that keeps connections open, clients that hold such connections, and the traffic processes
// that carry them.

import { dirname, join } from 'node:path'
import type { Host } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { web1 } from './one-node.ts'

// BusyBox has no UDP server, so the host's Node and its libraries are mounted into the container.
const serverProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (data, from) => socket.send(data, from.port, from.address)).bind(5000)
require('node:http')
  .createServer((_, response) => setTimeout(() => response.end('version 1 on ok'), 30))
  .on('upgrade', (_, client) => {
    client.on('error', () => {}).write('HTTP/1.1 101 OK\\r\\nConnection: Upgrade\\r\\nUpgrade: websocket\\r\\n\\r\\n')
    client.pipe(client)
  })
  .listen(8080)
process.on('SIGTERM', () => process.exit(0))
`
const lent = [[dirname(process.execPath), '/lent'], ['/usr'], ['/lib'], ['/lib64']]

/** Returns the command that creates an echo service at a TCP and UDP port, and at the domain NAME.lan. */
export function echoService(
  name: string,
  port: number,
  ...flags: readonly string[]
): readonly string[] {
  return [
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', name, ...flags],
    ...['-p', `${port}:8080`, '-p', `${port}:5000/udp`, '--label', `skep.host=${name}.lan:8080`],
    ...lent.flatMap(([from, to = from]) => ['--mount', `type=bind,src=${from},dst=${to},readonly`]),
    ...['--entrypoint', '/lent/node', web1, '-e', serverProgram],
  ]
}

/** Waits until each of the hosts serves the domain of an echo service. */
export async function awaitEcho(name: string, hosts: readonly Host[]): Promise<void> {
  for (const host of hosts) {
    const curl = [
      'curl',
      '-fsk',
      '--resolve',
      `${name}.lan:443:${host.address}`,
      `https://${name}.lan`,
    ]
    await waitFor({ what: `${name} at ${host.name}`, timeoutMs: 60_000 }, async () =>
      (await host.run(curl)).stdout.endsWith('ok'),
    )
  }
}

let clientCount = 0

/**
 * Holds a connection from `from` to the port and to the domain of an echo service on each of the hosts.
 * The result ends the client, and lists the connections that have broken.
 */
export async function holdConnections(
  from: Host,
  {
    name,
    port,
    hosts,
  }: {
    readonly name: string
    readonly port: number
    readonly hosts: readonly Pick<Host, 'address'>[]
  },
): Promise<() => Promise<readonly string[]>> {
  const targets = hosts.flatMap(({ address }) => [
    `${address}:${port}`,
    `${address}:443:${name}.lan`,
  ])
  const program = join(import.meta.dirname, 'held.program.ts')
  const client = from.start(`held-${++clientCount}`, [
    process.execPath,
    '--no-warnings',
    program,
    ...targets,
  ])
  const describe = (): string => client.log()
  await waitFor({ what: `connections to ${name}`, timeoutMs: 60_000, describe }, () =>
    client.log().includes('started'),
  )
  return async () => {
    await client.stop(60_000)
    return JSON.parse(client.log().trim().split('\n').at(-1) ?? '')
  }
}

/** Returns the IDs of the host's living traffic processes in its own PID namespace, oldest first. */
export async function trafficPids(host: Host): Promise<readonly string[]> {
  const { stdout } = await host.run([
    'sh',
    '-c',
    'grep -sh "(skep-traffic) [^Z]" /proc/[0-9]*/stat',
  ])
  return (stdout.match(/^\d+/gm) ?? []).sort((a, b) => Number(a) - Number(b))
}

export async function awaitTrafficCount(host: Host, count: number): Promise<readonly string[]> {
  const describe = async (): Promise<string> =>
    (await host.run(['sh', '-c', `grep -h 'traffic\\.' ${host.directory}/*.log`])).stdout
  return waitFor(
    { what: `${count} traffic processes on ${host.name}`, timeoutMs: 90_000, describe },
    async () => {
      const pids = await trafficPids(host)
      return pids.length === count && pids
    },
  )
}
