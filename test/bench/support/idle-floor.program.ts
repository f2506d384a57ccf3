// Gives the lower bound for the idle cost of a leader of five nodes, by exchanging only its
// messages over loopback.
//
//   leader KIND          prints its port, sends both followers a heartbeat every 200 ms, and answers their relays
//   followers KIND PORT  each answers every second heartbeat, and relays worker heartbeats after every fifth
//
// With the KIND `bare`, it makes only the system calls. With `sealed`, each message is also encoded
// as MessagePack and encrypted.

import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import {
  createRecordOpener,
  createRecordSealer,
  createUnitParser,
  unitBytesMax,
} from '../../../net/secure/records.ts'
import { decode, encode } from '../../../net/wire/codec.ts'

const kinds = ['heartbeat', 'reply', 'relay'] as const
type Kind = (typeof kinds)[number]

const [role, how, port] = process.argv.slice(2)
const id = 'x'.repeat(25)

/** Handles incoming messages on the socket, and returns a function that sends a message. */
function speak(socket: Socket, onMessage: (kind: Kind) => void): (kind: Kind) => void {
  socket.setNoDelay()
  if (how === 'bare') {
    socket.on('data', (bytes: Buffer) => {
      for (const byte of bytes) onMessage(kinds[byte] ?? 'reply')
    })
    return (kind) => socket.write(Buffer.of(kinds.indexOf(kind)))
  }
  const [key, cipher] = [new Uint8Array(32), 'aes-256-gcm'] as const
  const [seal, open] = [createRecordSealer(key, { cipher }), createRecordOpener(key, { cipher })]
  const parser = createUnitParser()
  socket.on('data', (bytes: Buffer) => {
    parser.push(bytes)
    for (let unit = parser.next(unitBytesMax); unit; unit = parser.next(unitBytesMax)) {
      onMessage((decode(open(unit)) as [string, string, { type: Kind }])[2].type)
    }
  })
  let round = 0
  return (type) =>
    socket.write(seal(encode([id, id, { type, term: 2, commit: 20, round: round++ }])))
}

if (role === 'leader') {
  const followers: ((kind: Kind) => void)[] = []
  const server = createServer((socket) => {
    const send = speak(socket, (kind) => kind === 'relay' && send('reply'))
    followers.push(send)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  console.log(`port ${(server.address() as AddressInfo).port}`)
  setInterval(() => {
    for (const send of followers) send('heartbeat')
  }, 200)
} else {
  for (let follower = 0; follower < 2; follower++) {
    let heard = 0
    const send = speak(connect(Number(port), '127.0.0.1'), (kind) => {
      if (kind !== 'heartbeat') return
      if (++heard % 2 === 0) send('reply')
      if (heard % 5 === 0) send('relay')
    })
  }
}
