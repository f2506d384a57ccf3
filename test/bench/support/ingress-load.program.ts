// Provides the clients and the server for the ingress benchmark that common tools do not cover:
//
//   udp HOST PORT MS AT-ONCE         repeatedly sends a datagram and waits for the response, and prints
//                                    the number of responses and timeouts
//   udp-fresh HOST PORT MS AT-ONCE   the same, with a new source port for each datagram
//   idle HOST PORT COUNT             opens idle connections, prints "open" and keeps them open
//   idle-tls HOST PORT COUNT NAME    the same over TLS, after one request for NAME/small on each
//   echo PORT                        echoes each datagram

import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'

const answerMsMax = 1_000
/** The number of connections that are opened concurrently. */
const dialsMax = 100

async function openDatagrams(where: Place): Promise<Socket> {
  const socket = createSocket('udp4')
  socket.connect(where.port, where.host)
  await once(socket, 'connect')
  return socket
}

async function askDatagrams(
  where: Place,
  { ms, atOnce, isFresh }: { ms: number; atOnce: number; isFresh: boolean },
): Promise<void> {
  const endMs = performance.now() + ms
  let [answers, lost] = [0, 0]
  const client = async (): Promise<void> => {
    let socket = await openDatagrams(where)
    while (performance.now() < endMs) {
      await new Promise<void>((resolve) => {
        const done = (isLost: boolean): void => {
          clearTimeout(late)
          socket.off('message', heard)
          if (isLost) lost += 1
          else answers += 1
          resolve()
        }
        const heard = (): void => done(false)
        const late = setTimeout(done, answerMsMax, true)
        socket.once('message', heard)
        socket.send('question')
      })
      if (!isFresh) continue
      socket.close()
      socket = await openDatagrams(where)
    }
    socket.close()
  }
  await Promise.all(Array.from({ length: atOnce }, client))
  console.log(JSON.stringify({ answers, lost }))
}

async function openIdle(where: Place, count: number, servername?: string): Promise<void> {
  let left = count
  const dial = async (): Promise<void> => {
    while (left-- > 0) {
      const socket =
        servername === undefined
          ? connect(where)
          : connectTls({ ...where, servername, rejectUnauthorized: false })
      socket.on('error', (error) => {
        console.error(error.message)
        process.exit(1)
      })
      if (servername !== undefined)
        socket.write(`GET /small HTTP/1.1\r\nHost: ${servername}\r\n\r\n`)
      await once(socket, servername === undefined ? 'connect' : 'data')
    }
  }
  await Promise.all(Array.from({ length: dialsMax }, dial))
  console.log('open')
}

function echo(port: number): void {
  const socket = createSocket('udp4')
  socket.on('message', (bytes, from) => socket.send(bytes, from.port, from.address))
  socket.bind(port)
}

interface Place {
  readonly host: string
  readonly port: number
}

const [what, ...words] = process.argv.slice(2)
const numbers = words.map(Number)
const where = { host: words[0] ?? '', port: numbers[1] ?? 0 }
const isFresh = what === 'udp-fresh'
if (what === 'udp' || isFresh) {
  await askDatagrams(where, { ms: numbers[2] ?? 0, atOnce: numbers[3] ?? 1, isFresh })
} else if (what === 'idle') await openIdle(where, numbers[2] ?? 0)
else if (what === 'idle-tls') await openIdle(where, numbers[2] ?? 0, words[3])
else if (what === 'echo') echo(numbers[0] ?? 0)
else throw new Error(`the mode must be udp, udp-fresh, idle, idle-tls or echo, not ${what}`)
