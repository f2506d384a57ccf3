// Keeps one connection to an echo server busy: `echo-client.program.ts HOST PORT`. It prints "echo"
// for each response, and "closed" when the connection ends.

import { connect } from 'node:net'

const [host = '', port = ''] = process.argv.slice(2)
const socket = connect({ host, port: Number(port) }, () => socket.write('x'))
socket.on('data', () => {
  console.log('echo')
  setTimeout(() => socket.write('x'), 250)
})
socket.on('error', () => undefined)
socket.on('close', () => console.log('closed'))
