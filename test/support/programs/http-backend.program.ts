// A web server for tests that stop it under load. It responds to each request with its name after a
// delay. On SIGTERM, it shuts down gracefully: it finishes the responses in progress, closes each
// keep-alive connection after its next response, and exits.
//
//   node http-backend.program.ts NAME DELAY_MS      prints its port once it listens

import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'

const [name = '', delayMs = '0'] = process.argv.slice(2)
let isEnding = false

const server = createServer({ keepAliveTimeout: 0 }, (_request, response) => {
  setTimeout(() => {
    response.setHeader('connection', isEnding ? 'close' : 'keep-alive')
    response.end(name)
  }, Number(delayMs))
})

server.listen(0, '127.0.0.1', () => {
  process.stdout.write(`${(server.address() as AddressInfo).port}\n`)
})

process.on('SIGTERM', () => {
  isEnding = true
  const look = setInterval(() => {
    server.getConnections((_error, count) => {
      if (count > 0) return
      clearInterval(look)
      server.close(() => process.exit(0))
    })
  }, 10)
})
