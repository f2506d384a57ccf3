// Clients and a server for the ingress benchmark, where no common tool does it:
//
//   udp HOST PORT MS AT-ONCE     asks a datagram and waits for its answer, again and again; prints
//                                how many came, and how many were given up
//   udp-fresh HOST PORT MS AT-ONCE   the same, each question from a port of its own
//   idle HOST PORT COUNT         opens connections that say nothing, prints "open", keeps them
//   idle-tls HOST PORT COUNT NAME    the same by TLS, each after one request for /small of that name
//   echo PORT                    answers each datagram with itself

import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'

const answerMsMax = 1_000
/** Connections that are being opened at the same time. */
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
else throw new Error(`udp, udp-fresh, idle, idle-tls or echo, not ${what}`)
