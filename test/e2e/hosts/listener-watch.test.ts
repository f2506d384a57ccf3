// Tests how the agent detects the ports on which a process listens, and for how long it keeps
// polling. The tests use real sockets in a separate network namespace, and a manual clock.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import t, { type Test } from 'tap'
import { ListenerWatch } from '../../../agent/worker/listener-watch.ts'
import { PortWatch } from '../../../agent/worker/port-watch.ts'
import { asId, type TaskId } from '../../../core/base/id.ts'
import type { PortCheck } from '../../../core/object/port-check.ts'
import type { Listening } from '../../../core/object/task.ts'
import {
  askListeningSockets,
  readListeningSockets,
} from '../../../net/linux/netlink/listening-sockets.ts'
import { manualClock } from '../../support/memory-net.ts'

/**
 * A program that reads "HOST PORT" lines. For each line, it listens on that address, connects to it
 * 100 times, and prints "done". The host "udp" opens a UDP port, and "send" sends a datagram to one.
 */
const program = `
const net = require('node:net')
require('node:readline').createInterface({ input: process.stdin }).on('line', (line) => {
  const [host, port] = line.split(' ')
  const udp = require('node:dgram').createSocket('udp4')
  if (host === 'udp') return udp.bind(+port, () => console.log('done'))
  if (host === 'send') return udp.send('x', +port, () => udp.close(() => console.log('done')))
  let count = 0
  net.createServer(() => ++count === 100 && console.log('done')).listen({ host, port, ipv6Only: true }, () => {
    for (let at = 0; at < 100; at++) net.connect({ host, port })
  })
}).on('close', () => process.exit())`

async function openWatch(t: Test) {
  const script = 'ip link set lo up && echo up && exec "$0" -e "$1"'
  const child = spawn('unshare', ['--net', 'sh', '-c', script, process.execPath, program], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  t.teardown(() => void child.kill('SIGKILL'))
  const lines = createInterface({ input: child.stdout })
  await once(lines, 'line')
  const clock = manualClock()
  const seen: Listening[] = []
  const watch = new ListenerWatch({ clock, onSeen: (_, listening) => seen.push(listening) })
  watch.set([{ taskId: asId<TaskId>('task'), pid: child.pid ?? 0 }])
  const listen = async (host: string, port: number): Promise<void> => {
    child.stdin.write(`${host} ${port}\n`)
    await once(lines, 'line')
  }
  return { child, clock, seen, watch, listen }
}

t.test(
  'ports are reported as they open, without resolver ports and with loopback ports separate',
  async (t) => {
    const { clock, seen, listen } = await openWatch(t)
    await listen('127.0.0.11', 40_001)
    await listen('127.0.0.53', 40_002)
    clock.advance(100_000)
    t.same(seen.splice(0), [{ ports: [], loopbackPorts: [] }], 'once')
    await listen('127.0.0.1', 9229)
    await listen('::1', 81)
    clock.advance(5_000)
    t.same(seen.splice(0), [{ ports: [], loopbackPorts: [81, 9229] }])
    await listen('::', 3000)
    await listen('0.0.0.0', 3000)
    clock.advance(5_000)
    t.same(seen.splice(0), [{ ports: [3000], loopbackPorts: [] }])
    await listen('0.0.0.0', 4000)
    clock.advance(100_000)
    t.same(seen, [], 'polling stops after a port has been found')
  },
)

t.test(
  'a second port of a new container is detected, and an exited container reports nothing',
  async (t) => {
    const { child, clock, seen, listen } = await openWatch(t)
    await listen('0.0.0.0', 9229)
    clock.advance(20_000)
    await listen('::', 3000)
    clock.advance(5_000)
    child.kill('SIGKILL')
    await once(child, 'exit')
    clock.advance(5_000)
    t.same(
      seen.map(({ ports }) => ports),
      [[9229], [3000, 9229]],
    )
  },
)

t.test('sock_diag and the /proc fallback return the same sockets', async (t) => {
  const { child, listen } = await openWatch(t)
  await listen('127.0.0.1', 81)
  await listen('::', 82)
  const pid = child.pid ?? 0
  const asked = askListeningSockets(pid)
  t.same(
    asked?.map(({ port }) => port),
    [81, 82],
  )
  t.same(
    asked?.map(({ isIp6Only }) => isIp6Only),
    [undefined, true],
  )
  t.strictSame(
    readListeningSockets(pid),
    asked?.map(({ isIp6Only: _, ...socket }) => socket),
  )
})

t.test('a container that is no longer watched is not polled', async (t) => {
  const { clock, seen, watch } = await openWatch(t)
  watch.set([])
  clock.advance(5_000)
  t.same(seen, [])
})

t.test(
  'ports for the wrong IP version or protocol are found, and so are their UDP clients',
  async (t) => {
    const { child, clock, listen } = await openWatch(t)
    await listen('::', 80)
    await listen('udp', 53)
    const tcp = [80, 53].map((port) => ({ port, protocol: 'tcp', isDirect: false }) as const)
    const udp = [80, 53].map((port) => ({ port, protocol: 'udp', isDirect: true }) as const)
    const container = { taskId: asId<TaskId>('task'), pid: child.pid ?? 0, addresses: ['10.0.0.2'] }
    let check: PortCheck | undefined
    const watch = new PortWatch({
      clock,
      containers: () => [{ ...container, targets: [...tcp, ...udp] }],
      refusing: () => [],
      onChecked: (_, result) => {
        check = result
      },
    })
    const faults = () => check?.faults.map((it) => `${it.port}/${it.protocol} ${it.isFailing}`)
    watch.refresh()
    clock.advance(60_000)
    t.same(faults(), ['80/tcp false', '53/tcp false', '80/udp false'])
    t.same(check?.sockets, [
      { port: 53, protocol: 'udp', address: '0.0.0.0' },
      { port: 80, protocol: 'tcp', address: '::', isIp6Only: true },
    ])
    // A closed port beside a working one needs six rounds of failures.
    for (let round = 0; round < 8; round++) {
      await listen('send', 80)
      clock.advance(20_000)
    }
    t.same(faults(), ['80/udp true', '80/tcp false', '53/tcp false'])
  },
)
