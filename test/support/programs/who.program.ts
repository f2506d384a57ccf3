// A server that runs in a container and reports each client's address. On TCP port 8080, it returns
// a page with the source address on the first line, followed by any bytes that preceded the HTTP
// request. On UDP port 5353, it responds to each datagram with the sender's address.

import { createSocket } from 'node:dgram'
import { createServer } from 'node:net'

const plain = (address = ''): string => address.replace(/^::ffff:/, '')

createServer((client) => {
  let asked = Buffer.alloc(0)
  client.on('error', () => undefined)
  client.on('data', (chunk: Buffer) => {
    asked = Buffer.concat([asked, chunk])
    const start = asked.indexOf('GET /')
    if (start < 0 || !asked.includes('\r\n\r\n', start)) return
    const front = asked.subarray(0, start).toString('latin1')
    client.end(`HTTP/1.0 200 OK\r\n\r\n${plain(client.remoteAddress)}\n${front}`, 'latin1')
  })
}).listen(8080, '::')

const socket = createSocket({ type: 'udp6' })
socket.on('message', (_, from) => socket.send(plain(from.address), from.port, from.address))
socket.bind(5353)

process.on('SIGTERM', () => process.exit(0))
