// The clients of upgrade.bench.ts. Each client repeats one exchange at a fixed interval, and never
// retries or reconnects.
//
//   node upgrade-clients.program.ts PLAN-JSON
//
// The program prints "started" when every client has had a response. SIGUSR2 starts the measurement.
// On SIGTERM, every client makes a last exchange, and the results are printed as one line of JSON.

import { createSocket } from 'node:dgram'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect as connectTls, createSecureContext } from 'node:tls'

export interface ClientPlan {
  /** Clients of the same group share one result. */
  readonly group: string
  /** `control` connects to a server in this process, and so measures the delays of the machine. */
  readonly kind: keyof typeof kinds
  readonly host: string
  readonly port: number
  readonly everyMs: number
}

export interface GroupResult {
  count: number
  /** One line for each failed exchange. An open connection fails at most once. */
  readonly failures: string[]
  slowestMs: number
}

type Exchange = () => Promise<unknown>

const responseMsMax = 20_000
const servername = 'web.lan'
const secureContext = createSecureContext()
const get = `GET / HTTP/1.1\r\nHost: ${servername}\r\n`
const pageRequest = `${get}Connection: close\r\n\r\n`
const page = /^HTTP\/1.1 200 .*version/s

const control = createServer((socket) =>
  socket.on('error', () => undefined).once('data', () => socket.end('HTTP/1.1 200 version')),
)
await new Promise<void>((resolve) => control.listen(0, '127.0.0.1', resolve))

const kinds = {
  http: (plan: Place) => fresh(() => dial(plan)),
  https: (plan: Place) => fresh(() => dialTls(plan)),
  control: () =>
    fresh(() => dial({ host: '127.0.0.1', port: (control.address() as AddressInfo).port })),
  dns: (plan: Place) => () => askDns(plan),
  // CONNECT without a client ID or keep-alive, and then PINGREQ (MQTT 3.1.1, sections 3.1 and 3.12).
  mqtt: (plan: Place) =>
    held(dial(plan), ['\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0', '\x20\x02\0\0'], ['\xc0\0', '\xd0\0']),
  // The handshake, and then a masked ping (RFC 6455, sections 4.1 and 5.5.2).
  websocket: (plan: Place) =>
    held(
      dialTls(plan),
      [
        `${get}Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n`,
        /^HTTP\/1.1 101 .*\r\n\r\n/s,
      ],
      ['\x89\x80mask', '\x8a\0'],
    ),
  // StartupMessage, and then Query. Both responses end with ReadyForQuery.
  postgres: (plan: Place) =>
    held(
      dial(plan),
      ['\0\0\0\x17\0\x03\0\0user\0postgres\0\0', 'Z\0\0\0\x05I'],
      ['Q\0\0\0\x0dSELECT 1\0', 'SELECT 1\0Z\0\0\0\x05I'],
    ),
} satisfies Record<string, (plan: Place) => Exchange>

interface Place {
  readonly host: string
  readonly port: number
}

/** The bytes to send, and the end or pattern of the expected response. */
type Step = readonly [request: string, response: string | RegExp]

function dial({ host, port }: Place): Socket {
  return connect({ host, port }).on('error', () => undefined)
}

function dialTls({ host, port }: Place): Socket {
  const options = { host, port, servername, secureContext, rejectUnauthorized: false }
  return connectTls(options).on('error', () => undefined)
}

function perform(socket: Socket, [request, response]: Step): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>()
  let text = ''
  const onData = (bytes: Buffer): void => {
    text += bytes.toString('latin1')
    if (typeof response === 'string' ? text.endsWith(response) : response.test(text)) resolve()
  }
  const onClose = (): void =>
    reject(socket.errored ?? new Error(`closed ${JSON.stringify(text.slice(0, 32))}`))
  const timer = setTimeout(() => socket.destroy(new Error('no response')), responseMsMax)
  if (socket.destroyed) onClose()
  else socket.on('data', onData).on('close', onClose).write(request, 'latin1')
  return promise.finally(() => {
    clearTimeout(timer)
    socket.off('data', onData).off('close', onClose)
  })
}

function fresh(open: () => Socket): Exchange {
  return () => {
    const socket = open()
    return perform(socket, [pageRequest, page]).finally(() => socket.end())
  }
}

function held(socket: Socket, greeting: Step, ping: Step): Exchange {
  const greeted = perform(socket, greeting)
  return () => greeted.then(() => perform(socket, ping))
}

/** Asks for the A record of the service "web". */
function askDns({ host, port }: Place): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>()
  const query = Buffer.from('\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\0\0\x01\0\x01', 'latin1')
  const timer = setTimeout(reject, responseMsMax, new Error('no response'))
  const socket = createSocket('udp4').on('error', reject)
  socket.on('message', (message) =>
    message.readUInt16BE(6) > 0 ? resolve() : reject(new Error('no record')),
  )
  socket.connect(port, host, () => socket.send(query))
  return promise.finally(() => {
    clearTimeout(timer)
    socket.close()
  })
}

const results: Record<string, GroupResult> = {}
let [isMeasuring, isStopping] = [false, false]

async function measure(plan: ClientPlan, exchange: Exchange): Promise<boolean> {
  const [beganMs, isCounted] = [performance.now(), isMeasuring]
  const problem = await exchange().then(
    () => undefined,
    (error: Error) => error.message,
  )
  const result = results[plan.group] ?? { count: 0, failures: [], slowestMs: 0 }
  results[plan.group] = result
  if (problem !== undefined) result.failures.push(`${plan.kind} ${plan.host}: ${problem}`)
  else if (isCounted) result.slowestMs = Math.max(result.slowestMs, performance.now() - beganMs)
  result.count += 1
  return problem === undefined
}

/** New connections and queries do not wait for each other. The pings of an open connection do. */
async function repeat(plan: ClientPlan, exchange: Exchange): Promise<void> {
  const isHeld = ['mqtt', 'websocket', 'postgres'].includes(plan.kind)
  const pending = new Set<Promise<boolean>>()
  await sleep(Math.random() * plan.everyMs)
  for (let isLast = false; !isLast; await sleep(plan.everyMs)) {
    isLast = isStopping
    const one = measure(plan, exchange).finally(() => pending.delete(one))
    pending.add(one)
    if (isHeld && !(await one)) return
  }
  await Promise.all(pending)
}

process.on('SIGUSR2', () => {
  isMeasuring = true
})
process.on('SIGTERM', () => {
  isStopping = true
})
const running: Promise<void>[] = []
for (const plan of JSON.parse(process.argv[2] ?? '') as readonly ClientPlan[]) {
  const exchange = kinds[plan.kind](plan)
  await exchange()
  running.push(repeat(plan, exchange))
}
console.log('started')
await Promise.all(running)
process.stdout.write(`${JSON.stringify(results)}\n`, () => process.exit(0))
