// A target of alerts: `node alert-target.program.ts ADDRESS PORT`. It prints a line of JSON for each request, and
// answers 404 below /gone/, else 200.

import { createServer } from 'node:http'
import { text } from 'node:stream/consumers'

const [address, port] = process.argv.slice(2)

createServer(async (request, response) => {
  const { method, url: path = '', headers } = request
  const body = await text(request)
  console.log(JSON.stringify({ atMs: Date.now(), method, path, headers, body }))
  response.writeHead(path.startsWith('/gone/') ? 404 : 200).end(`this is ${path}`)
}).listen(Number(port), address, () => console.log('listening'))
