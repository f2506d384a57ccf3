// What joins cost at the least: their cryptography, connections and syncs in a bare loop, with both ends in this
// process and nothing of the agent but its door to OpenSSL. `node join-floor.program.ts COUNT STEP PART...`: so many
// joins, with each of which the cluster grows by STEP members. Prints the time that they took, in ms.
//
//   crypto    a node's key; two Noise handshakes; its certificate and the table signed; the table sealed and opened
//   sockets   two TCP connections over loopback, with the three round trips of each, and the table's bytes
//   syncs     an entry appended to each of three logs, with fdatasync
//
// Left out: hashes of the handshakes, all messages between managers, heartbeats, and the news to the other members.

import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { type AddressInfo, connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import {
  exchange,
  type KeyPair,
  makeExchangeKeys,
  makeSigningKeys,
  openFrame,
  sealFrame,
  sign,
  verify,
} from '../../net/secure/crypto.ts'

const [countText, stepText, ...parts] = process.argv.slice(2)
const [count, step] = [Number(countText), Number(stepText)]
const joinsAtOnce = 4
const rowBytes = 100
const messageBytes = 300
const logCount = 3

const cluster = makeSigningKeys()
const manager = makeExchangeKeys()
const message = new Uint8Array(messageBytes)
const signature = sign(cluster.privateKey, message)
const table = new Uint8Array(count * step * rowBytes + messageBytes)

/** Noise XX, both sides; each checks the other's certificate, if that has one. */
function shakeHands(own: KeyPair, certificates: number): void {
  const [first, second] = [makeExchangeKeys(), makeExchangeKeys()]
  for (const [a, b] of [
    [first, second],
    [first, manager],
    [own, second],
  ] as const) {
    exchange(a.privateKey, b.publicKey)
    exchange(b.privateKey, a.publicKey)
  }
  for (let at = 0; at < certificates; at++) verify(cluster.publicKey, { message, signature })
}

function compute(plain: Uint8Array): void {
  const own = makeExchangeKeys()
  shakeHands(own, 1)
  sign(cluster.privateKey, message)
  sign(cluster.privateKey, plain)
  const by = { key: own.publicKey, nonce: new Uint8Array(12) }
  openFrame({ ...by, sealed: sealFrame({ ...by, plain }) })
  shakeHands(own, 2)
}

/** Answers each message with as many bytes as its first four ask for. */
const server = createServer({ noDelay: true }, (socket) =>
  socket.on('data', (bytes: Buffer) => socket.write(table.subarray(0, bytes.readUInt32BE()))),
).listen(0, '127.0.0.1')
await once(server, 'listening')
const { port } = server.address() as AddressInfo

function converse(answersBytes: number[]): Promise<void> {
  return new Promise((resolve, reject) => {
    const socket = connect({ host: '127.0.0.1', port, noDelay: true })
    let dueBytes = 0
    const ask = (): void => {
      const request = Buffer.alloc(messageBytes)
      dueBytes = answersBytes.shift() ?? 0
      request.writeUInt32BE(dueBytes)
      if (dueBytes > 0) socket.write(request)
      else socket.end(resolve)
    }
    socket.on('error', reject).on('connect', ask)
    socket.on('data', (bytes) => {
      dueBytes -= bytes.length
      if (dueBytes === 0) ask()
    })
  })
}

const folder = mkdtempSync(`${tmpdir()}/skep-bench-`)
try {
  const paths = Array.from({ length: logCount }, (_, at) => `${folder}/${at}`)
  const logs = await Promise.all(paths.map((path) => open(path, 'a')))
  let begun = 0
  const line = async (): Promise<void> => {
    while (begun < count) {
      const grant = table.subarray(0, ++begun * step * rowBytes + messageBytes)
      if (parts.includes('crypto')) compute(grant)
      if (parts.includes('sockets')) {
        await converse([messageBytes, messageBytes, grant.length])
        await converse([messageBytes, messageBytes, messageBytes])
      }
      if (parts.includes('syncs'))
        await Promise.all(logs.map((log) => log.write(message).then(() => log.datasync())))
    }
  }
  const startedAtMs = performance.now()
  await Promise.all(Array.from({ length: joinsAtOnce }, line))
  console.log(performance.now() - startedAtMs)
  await Promise.all(logs.map((log) => log.close()))
} finally {
  server.close()
  rmSync(folder, { recursive: true })
}
