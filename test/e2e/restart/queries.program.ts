// A client that sends 20 UDP or DNS queries a second and never repeats one. On SIGTERM it waits for
// the outstanding responses, and prints the number of queries and the failures as one line of JSON.
//
//   node queries.program.ts udp-fresh|udp-kept ADDRESS PORT      expects an echo
//   node queries.program.ts dns-udp|dns-tcp ADDRESS NAME         expects an A record

import { createSocket } from 'node:dgram'
import { connect } from 'node:net'

const [kind = '', host = '', target = ''] = process.argv.slice(2)
const isDns = kind.startsWith('dns')
const port = isDns ? 53 : Number(target)
const responseMsMax = 20_000
const pending = new Map<number, NodeJS.Timeout>()
const lost: string[] = []
let sent = 0
let hasStarted = false

function settle(id: number, problem?: string): void {
  clearTimeout(pending.get(id))
  if (!pending.delete(id)) return
  if (problem !== undefined) lost.push(`query ${id}: ${problem}`)
  else if (!hasStarted) console.log('started')
  hasStarted ||= problem === undefined
}

function receive(message: Buffer): void {
  const isEmpty = isDns && message.readUInt16BE(6) === 0
  settle(
    message.readUInt16BE(0),
    isEmpty ? `no record, code ${message.readUInt8(3) & 15}` : undefined,
  )
}

function queryOf(id: number): Buffer {
  const header = Buffer.of(id >> 8, id & 255, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0)
  const labels = target.split('.').map((label) => Buffer.of(label.length, ...Buffer.from(label)))
  return Buffer.concat([header, ...labels, Buffer.of(0, 0, 1, 0, 1)])
}

const kept = createSocket({ type: 'udp4', recvBufferSize: 1 << 20 }).on('message', receive)

function ask(): void {
  const id = ++sent
  const query = queryOf(id)
  const fail = (error: Error): void => settle(id, error.message)
  pending.set(id, setTimeout(settle, responseMsMax, id, 'no response'))
  if (kind === 'udp-kept') return kept.send(query, port, host)
  if (kind === 'dns-tcp') {
    const socket = connect({ host, port }).on('error', fail)
    socket.on('close', () => settle(id, 'closed')).write(Buffer.of(0, query.length, ...query))
    socket.once('data', (data: Buffer) => {
      receive(data.subarray(2))
      socket.end()
    })
    return
  }
  const socket = createSocket('udp4').on('error', fail)
  socket.once('message', (message) => {
    receive(message)
    socket.close()
  })
  socket.connect(port, host, () => socket.send(query))
}

const asking = setInterval(ask, 50)
process.on('SIGTERM', () => {
  clearInterval(asking)
  setInterval(() => {
    if (pending.size > 0) return
    console.log(JSON.stringify({ sent, lost }))
    process.exit(0)
  }, 10)
})
