// Tests sending a container's log files to servers on the loopback interface.

import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { appendFileSync, renameSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock as clock } from '../../../../../agent/base/clock.ts'
import { forwardLog } from '../../../../../agent/containers/runtime/drivers/log-forwarder.ts'
import type { LogAddress } from '../../../../../agent/containers/runtime/drivers/log-options.ts'
import { scratchDirectory } from '../../../../support/scratch.ts'
import { waitFor } from '../../../../support/wait.ts'

let seconds = 0

function print(directory: string, text: string, stream = 1): void {
  const header = Buffer.alloc(24)
  header.writeUInt32LE(++seconds, 0)
  header.writeUInt32LE(text.length, 16)
  header.writeUInt32LE(stream, 20)
  appendFileSync(join(directory, 'log'), Buffer.concat([header, Buffer.from(text)]))
}

function start(t: Test, directory: string, address: LogAddress) {
  const [exited, stopped] = [new AbortController(), new AbortController()]
  const events: (string | undefined)[] = []
  const done = forwardLog({
    directory,
    destination: { addresses: [address], encode: ({ data }) => Buffer.from(data) },
    clock,
    exited: exited.signal,
    signal: stopped.signal,
    onFailure: (reason) => events.push(reason),
    onGap: () => events.push('gap'),
  })
  const end = async (controller: AbortController): Promise<void> => {
    controller.abort()
    await done
  }
  t.teardown(() => end(stopped))
  return { events, stop: () => end(stopped), exit: () => end(exited) }
}

async function listen(t: Test, directory: string) {
  const address = { type: 'unix', path: join(directory, 'socket') } as const
  let received = ''
  const server = createServer((socket) => socket.on('data', (bytes) => (received += bytes)))
  t.teardown(() => server.close())
  await once(server.listen(address.path), 'listening')
  const awaitEnd = (text: string): Promise<string> =>
    until(text, () => received.endsWith(text) && received)
  return { address, awaitEnd }
}

function until<T>(what: string, check: () => T | false): Promise<T> {
  return waitFor({ what, timeoutMs: 30_000 }, check)
}

t.test('a new forwarder continues exactly where the last one stopped', async (t) => {
  const directory = scratchDirectory(t)
  const { address, awaitEnd } = await listen(t, directory)
  print(directory, 'one\ntw')
  print(directory, 'error\n', 2)
  const first = start(t, directory, address)
  await awaitEnd('error\n')
  await first.stop()
  print(directory, 'o\n')
  renameSync(join(directory, 'log'), join(directory, 'log.1'))
  print(directory, 'three\nrest')
  const second = start(t, directory, address)
  await second.exit()
  await start(t, directory, address).exit()
  print(directory, '\nlast\n')
  await start(t, directory, address).exit()
  t.equal(await awaitEnd('last\n'), 'one\nerror\ntwo\nthree\nrest\nlast\n')
  t.strictSame(second.events, [])
})

t.test('lines that were rotated away are reported', async (t) => {
  const directory = scratchDirectory(t)
  const { address, awaitEnd } = await listen(t, directory)
  print(directory, 'one\n')
  await start(t, directory, address).exit()
  await awaitEnd('one\n')
  rmSync(join(directory, 'log'))
  print(directory, 'three\n')
  const { events, exit } = start(t, directory, address)
  await exit()
  t.equal(await awaitEnd('three\n'), 'one\nthree\n')
  t.strictSame(events, ['gap'])
})

t.test('a closed UDP port is reported, and receives all lines when it opens', async (t) => {
  const directory = scratchDirectory(t)
  const [host, closed, server] = ['127.0.0.1', createSocket('udp4'), createSocket('udp4')]
  t.teardown(() => server.close())
  await once(closed.bind(0, host), 'listening')
  const { port } = closed.address()
  await once(closed.close(), 'close')
  const received: string[] = []
  server.on('message', (bytes) => received.push(String(bytes)))
  print(directory, 'one\ntwo\n')
  const { events, exit } = start(t, directory, { type: 'udp', host, port })
  t.equal(await until('a failure', () => events[0] ?? false), 'connection refused')
  await once(server.bind(port, host), 'listening')
  await until('both lines', () => received.length >= 2)
  await exit()
  t.strictSame(received, ['one\n', 'two\n'])
  t.equal(events.at(-1), undefined)
})
