// The lower bound for writes.bench.ts: only the system calls of three managers that create objects.
// It has no JSON, store, encryption or checksums, and parses HTTP only to find the end of a
// request.
//
//   writes-floor.program.ts DIR              a follower: writes and syncs the bytes that arrive over TCP,
//                                            and responds with their count
//   writes-floor.program.ts DIR HOST HOST    the leader, on DIR/floor.sock: batches the requests of each event
//                                            loop iteration, and responds when two of three members have them

import { fdatasync, fsyncSync, openSync, writeSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { segmentBytes } from '../../../agent/storage/segment.ts'

const [directory = '', ...followerHosts] = process.argv.slice(2)
const port = 2390
/** The size of the log entry for a 100-byte config. */
const entryBytes = 370
const countBytes = 6
const zeros = Buffer.alloc(segmentBytes)
const id = `{"ID":"${'0'.repeat(25)}"}\n`
const answer = `HTTP/1.1 201 Created\r\nContent-Length: ${id.length}\r\n\r\n${id}`

/**
 * Returns a function that appends a number of bytes. Appends that arrive during a sync share the
 * next sync.
 */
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
  /** The durable bytes of the leader and of each follower. */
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
      // A client has one request in flight, and its only closing brace marks the end of that
      // request.
      if (bytes.at(-1) !== '}'.charCodeAt(0)) return
      waiting.push(client)
      if (unsentCount() === 1) setImmediate(sendBatch)
    })
  })
  server.listen(join(directory, 'floor.sock'), () => console.log('ready'))
}

if (followerHosts.length === 0) follow()
else lead()
