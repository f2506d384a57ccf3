// Serves the API with the rights of an access key on a Unix socket.
//
//   key-relay.program.ts KEY SOCKET

import { createServer } from 'node:net'
import { createKeyClient } from '../../../agent/access/key-client.ts'

const [key = '', path = ''] = process.argv.slice(2)
const open = createKeyClient(key)

createServer(async (client) => {
  const manager = await open()
  client.on('error', () => manager.destroy()).pipe(manager)
  manager.on('error', () => client.destroy()).pipe(client)
}).listen(path, () => console.log('ready'))
