// Opens long-lived connections with an HTTP upgrade, and exchanges a message on each of them ten times a
// second. On SIGTERM it waits for one more echo, and prints the broken connections as one line of JSON.
//
//   node held.program.ts ADDRESS:PORT|ADDRESS:443:NAME ...

import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'

const lost: string[] = []
const echoes = new Map<string, () => void>()
let isStopping = false

function hold(target: string): Promise<void> {
  const [host = '', port, name] = target.split(':')
  const socket =
    name === undefined
      ? connect({ host, port: Number(port) })
      : connectTls({ host, port: Number(port), servername: name, rejectUnauthorized: false })
  const { promise, resolve } = Promise.withResolvers<void>()
  let reason = 'closed'
  let isLast = false
  socket.on('error', (error) => {
    reason = error.message
  })
  socket.on('close', () => {
    if (echoes.delete(target)) lost.push(`${target}: ${reason}`)
  })
  socket.on('data', (data) => {
    if (/^HTTP\/1.1 (?!101)/.test(String(data))) throw new Error(`${target}: ${data}`)
    resolve()
    if (isLast) return void echoes.delete(target)
    setTimeout(() => echoes.get(target)?.(), 100)
  })
  echoes.set(target, () => {
    isLast = isStopping
    socket.write('x')
  })
  socket.write(
    `GET / HTTP/1.1\r\nHost: ${name ?? host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n`,
  )
  return promise
}

process.on('SIGTERM', () => {
  isStopping = true
  const finish = (): void => {
    console.log(
      JSON.stringify([...lost, ...[...echoes.keys()].map((target) => `${target}: silent`)].sort()),
    )
    process.exit(0)
  }
  setTimeout(finish, 20_000)
  setInterval(() => echoes.size === 0 && finish(), 10)
})
setInterval(() => undefined, 60_000)
await Promise.all(process.argv.slice(2).map(hold))
console.log('started')
