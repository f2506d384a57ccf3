// An HTTP server that receives alerts: `node alert-target.program.ts ADDRESS PORT`. It prints each
// request as a line of JSON, and responds with 404 for paths under /gone/ and with 200 otherwise.

import { createServer } from 'node:http'
import { text } from 'node:stream/consumers'

const [address, port] = process.argv.slice(2)

createServer(async (request, response) => {
  const { method, url: path = '', headers } = request
  const body = await text(request)
  console.log(JSON.stringify({ atMs: Date.now(), method, path, headers, body }))
  response.writeHead(path.startsWith('/gone/') ? 404 : 200).end(`this is ${path}`)
}).listen(Number(port), address, () => console.log('listening'))
