// Serves TCP ports that are reachable only from inside a container, for tests of `agent port-forward`.
// It imports nothing from the repository, so that a container needs only this file and Node.js.
//
//   private-ports.program.ts         serves the ports 7001 to 7005
//   private-ports.program.ts WORD    responds with WORD on 127.0.0.1:7006

import { createHash } from 'node:crypto'
import { createServer, type Socket } from 'node:net'
import { networkInterfaces } from 'node:os'

function serve(host: string, port: number, talk: (socket: Socket) => void): void {
  const accept = (socket: Socket): void => talk(socket.on('error', () => undefined))
  createServer({ allowHalfOpen: true }, accept).listen(port, host)
}

const greet = (word: string) => (socket: Socket) => socket.resume().end(word)
const floods = new Set<Socket>()

function flood(socket: Socket): void {
  const block = Buffer.alloc(65_536)
  const fill = (): void => void socket.write(block, (error) => error ?? setImmediate(fill))
  floods.add(socket.on('close', () => floods.delete(socket)))
  fill()
}

const [word] = process.argv.slice(2)
if (word !== undefined) serve('127.0.0.1', 7006, greet(word))
else {
  // This port responds only after the client's half-close.
  serve('127.0.0.1', 7001, (socket) =>
    socket.pipe(createHash('md5').setEncoding('hex')).pipe(socket),
  )
  serve('::1', 7002, greet('six'))
  serve('127.0.0.1', 7003, (socket) => socket.pipe(socket))
  // This port lists the bytes that each open connection of port 7005 has been sent.
  serve(networkInterfaces()['eth0']?.[0]?.address ?? '', 7004, (socket) =>
    greet(JSON.stringify([...floods].map(({ bytesWritten }) => bytesWritten)))(socket),
  )
  serve('127.0.0.1', 7005, flood)
}
process.on('SIGTERM', () => process.exit())
