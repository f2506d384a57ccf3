// Simulates misbehaving clients on a node's ports. They send invalid data in fragments and
// disconnect at random times.
//
//   node strangers.program.ts '{"seed":1,"seconds":2,"tcp":["10.99.0.11:2377"],"udp":[],"token":"SWMTKN-..."}'
//
// If the plan has a join token, some clients complete the handshake first. The program prints the
// number of attempts.

import { createSocket } from 'node:dgram'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { makeExchangeKeys } from '../../../net/secure/crypto.ts'
import { type JoinToken, parseJoinToken } from '../../../net/secure/join-token.ts'
import { dialSecure } from '../../../net/secure/secure-stream.ts'
import { encodeFrame, type FrameType } from '../../../net/wire/frames.ts'
import { encodeEnvelope } from '../../../net/wire/messages.ts'
import { chance, corrupt, corruptBytes, pick } from '../fuzz/corrupt.ts'

interface Plan {
  readonly seed: number
  readonly seconds: number
  readonly tcp: readonly string[]
  readonly udp: readonly string[]
  readonly token?: string
}

const plan = JSON.parse(process.argv[2] ?? '{}') as Plan
const random = numberedRandom(plan.seed)
const untilMs = performance.now() + plan.seconds * 1_000
const atOnce = 8

function noise(bytesMax: number): Buffer {
  return Buffer.from(Array.from({ length: below(random, bytesMax) }, () => below(random, 256)))
}

/** A DNS query for the A record of "web". */
const question = Buffer.from('123401000001000000000000037765620000010001', 'hex')
const words: readonly (() => Buffer)[] = [
  () => noise(1_500),
  () => noise(20),
  () => Buffer.alloc(below(random, 60_000)),
  () => Buffer.from('GET / HTTP/1.1\r\nHost: a\r\n\r\n'),
  () => Buffer.from('PROXY TCP4 1.2.3.4 5.6.7.8 9 10\r\n'),
  // These two imitate the start of Skep's handshake and of a TLS handshake.
  () => Buffer.concat([Buffer.from([0, 32]), Buffer.alloc(32, below(random, 256)), noise(100)]),
  () => Buffer.concat([Buffer.from('1603010200010001fc0303', 'hex'), noise(500)]),
  () => corruptBytes(random, question),
  () => Buffer.concat([Buffer.from([0, question.length]), corruptBytes(random, question)]),
]

async function visit(place: string): Promise<void> {
  const [host = '', port] = place.split(':')
  const socket = connect({ host, port: Number(port), allowHalfOpen: true })
  socket.on('error', () => undefined).on('data', () => undefined)
  for (let left = 1 + below(random, 3); left > 0 && !socket.destroyed; left--) {
    socket.write(pick(random, words)())
    await sleep(below(random, 15))
  }
  if (chance(random, 3)) socket.end()
  await sleep(below(random, 30))
  if (chance(random, 2)) socket.resetAndDestroy()
  else socket.destroy()
}

const frames: readonly FrameType[] = [
  ...(['hello', 'message', 'urgent', 'request', 'reply', 'failure', 'cancel', 'open'] as const),
  ...(['data', 'end', 'reset', 'credit', 'ping', 'pong', 'leave'] as const),
]
const join = {
  nodeId: 'a'.repeat(25),
  managerKey: new Uint8Array(32),
  managerAddress: '10.99.0.99:2377',
  address: '10.99.0.99',
  availability: 'active',
}

/** Completes the handshake as a joining node, and then sends frames that violate the protocol. */
async function intrude(place: string, token: JoinToken): Promise<void> {
  const [host = '', port] = place.split(':')
  const socket = connect({ host, port: Number(port) })
  socket.on('error', () => undefined)
  const timers = {
    after: (ms: number, act: () => void) => {
      const timer = setTimeout(act, ms)
      return () => clearTimeout(timer)
    },
  }
  try {
    const stream = await dialSecure(
      socket,
      { type: 'guest', keys: makeExchangeKeys(), token },
      { timers },
    )
    stream.listen({ onRecord: () => undefined, onClose: () => undefined })
    for (let left = 1 + below(random, 6); left > 0; left--) {
      const payload = pick(random, [
        () => noise(200),
        () => encodeEnvelope(pick(random, ['join', 'session.open', 'x']), corrupt(random, join, 8)),
        () => new Uint8Array(below(random, 5_000)),
      ])
      const frame = {
        type: pick(random, frames),
        id: below(random, 8),
        isPart: chance(random, 4),
        payload: payload(),
      }
      stream.send(encodeFrame(frame), () => undefined)
      await sleep(below(random, 10))
    }
  } catch {
    // The node rejected the connection, or the corrupted message could not be encoded.
  }
  socket.destroy()
}

const datagrams = createSocket('udp4')
datagrams.on('error', () => undefined)
const token = plan.token === undefined ? undefined : parseJoinToken(plan.token)
const counts = { visits: 0, intrusions: 0, datagrams: 0 }

async function stranger(): Promise<void> {
  while (performance.now() < untilMs) {
    if (plan.udp.length > 0 && (plan.tcp.length === 0 || chance(random, 2))) {
      const [host, port] = pick(random, plan.udp).split(':')
      counts.datagrams++
      datagrams.send(pick(random, words)().subarray(0, 1_400), Number(port), host)
      if (chance(random, 8)) await sleep(1)
    } else if (token !== undefined && chance(random, 3)) {
      counts.intrusions++
      await intrude(plan.tcp[0] ?? '', token)
    } else {
      counts.visits++
      await visit(pick(random, plan.tcp))
    }
  }
}

await Promise.all(Array.from({ length: atOnce }, stranger))
console.log(JSON.stringify(counts))
process.exit(0)
