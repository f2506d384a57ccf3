// The floor of writes.bench.ts: the system calls of three managers that create objects, and nothing else. No JSON, no
// store, no cipher, no checksum, and of HTTP only where a request ends.
//
//   writes-floor.program.ts FOLDER              a follower: bytes come by TCP, are written and synced, and counted back
//   writes-floor.program.ts FOLDER HOST HOST    the leader, on FOLDER/floor.sock: the requests of one turn are a batch
//                                               for its log and both followers; answered when two of three have it

import { fdatasync, fsyncSync, openSync, writeSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { segmentBytes } from '../../../agent/storage/segment.ts'

const [directory = '', ...followerHosts] = process.argv.slice(2)
const port = 2390
/** As much as the entry of a config of 100 bytes has. */
const entryBytes = 370
const countBytes = 6
const zeros = Buffer.alloc(segmentBytes)
const id = `{"ID":"${'0'.repeat(25)}"}\n`
const answer = `HTTP/1.1 201 Created\r\nContent-Length: ${id.length}\r\n\r\n${id}`

/** Returns what appends so many bytes; those that come during a sync share the next. */
function openLog(onDurable: (sizeBytes: number) => void): (count: number) => void {
  const fd = openSync(join(directory, 'floor.log'), 'w')
  writeSync(fd, zeros)
  fsyncSync(fd)
  let [wantedBytes, durableBytes, position] = [0, 0, 0]
  const write = (): void => {
    const count = wantedBytes - durableBytes
    if (position + count > segmentBytes) position = 0
    position += writeSync(fd, zeros, 0, count, position)
    fdatasync(fd, (error) => {
      if (error !== null) throw error
      durableBytes += count
      if (wantedBytes > durableBytes) write()
      onDurable(durableBytes)
    })
  }
  return (count) => {
    const isIdle = wantedBytes === durableBytes
    wantedBytes += count
    if (isIdle) write()
  }
}

function follow(): void {
  const server = createServer({ noDelay: true }, (leader) => {
    const append = openLog((sizeBytes) => {
      const count = Buffer.allocUnsafe(countBytes)
      count.writeUIntBE(sizeBytes, 0, countBytes)
      leader.write(count)
    })
    leader.on('data', (bytes: Buffer) => append(bytes.length))
  })
  server.listen(port, () => console.log('ready'))
}

function lead(): void {
  /** Bytes on the disk of the leader, and of each follower. */
  const durable = [0, 0, 0]
  const waiting: Socket[] = []
  let [sentCount, answeredCount] = [0, 0]
  const commit = (member: number, sizeBytes: number): void => {
    durable[member] = sizeBytes
    const count = Math.floor((durable.toSorted((a, b) => a - b)[1] ?? 0) / entryBytes)
    for (const client of waiting.splice(0, count - answeredCount)) client.write(answer)
    answeredCount = count
  }
  const append = openLog((sizeBytes) => commit(0, sizeBytes))
  const followers = followerHosts.map((host, index) =>
    connect({ host, port, noDelay: true }).on('data', (bytes: Buffer) =>
      commit(1 + index, bytes.readUIntBE(bytes.length - countBytes, countBytes)),
    ),
  )
  const unsentCount = (): number => answeredCount + waiting.length - sentCount
  const sendBatch = (): void => {
    const batch = zeros.subarray(0, unsentCount() * entryBytes)
    sentCount += unsentCount()
    for (const follower of followers) follower.write(batch)
    append(batch.length)
  }
  const server = createServer((client) => {
    client.on('data', (bytes: Buffer) => {
      // A client has one request under way, and the only such brace ends it.
      if (bytes.at(-1) !== '}'.charCodeAt(0)) return
      waiting.push(client)
      if (unsentCount() === 1) setImmediate(sendBatch)
    })
  })
  server.listen(join(directory, 'floor.sock'), () => console.log('ready'))
}

if (followerHosts.length === 0) follow()
else lead()
