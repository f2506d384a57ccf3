// Gives the lower bound for the cost of joins. It performs the connections, cryptography, messages
// and syncs of three managers and a crowd of workers, in the same number of processes as the real
// benchmark. It uses only the agent's Noise handshake and record cipher, and does not validate,
// decide or store any state.
//
//   join-floor.program.ts WORK manager DIRECTORY [ADDRESS]   ADDRESS is the leader's; omit it for the leader
//   join-floor.program.ts WORK crowd COUNT ADDRESS...        all managers' addresses; nodes join at the first
//
//   a node      creates its keys; handshakes, requests to join, and receives the grant with the member table;
//               handshakes again, opens its session and sends heartbeats
//   managers    do one read and one commit for every 20 ms of joins; commit, sign and store the table for every
//               250 ms of sessions; relay heartbeats every 50 ms; send new rows to all nodes every 2 s
//   WORK        bare: messages are zeros; encoded: messages are MessagePack, and the log is encrypted
//
// Each process reports its CPU usage to its parent when it is ready and on request. A crowd starts
// on the message 'begin', and responds when its last session is open.

import { once } from 'node:events'
import { writeSync } from 'node:fs'
import { open, writeFile } from 'node:fs/promises'
import { connect, createServer, type Socket } from 'node:net'
import { present } from '../../../core/base/assert.ts'
import {
  type KeyPair,
  makeExchangeKeys,
  makeSigningKeys,
  seal,
  sign,
  verify,
} from '../../../net/secure/crypto.ts'
import { createNoise, type NoiseSide } from '../../../net/secure/noise.ts'
import {
  aesKey,
  createRecordOpener,
  createRecordSealer,
  createUnitParser,
  encodeUnit,
  recordBytesMax,
  unitBytesMax,
} from '../../../net/secure/records.ts'
import { decode, encode, encodeView } from '../../../net/wire/codec.ts'
import { cpuMs, v8Threads } from './process-usage.ts'

/** The CPU time since the process started. `v8Ms` is the part that V8's background threads used. */
export interface FloorUsage {
  readonly cpuMs: number
  readonly v8Ms: number
}

const [work, role, word = '', ...addresses] = process.argv.slice(2)
const isEncoded = work === 'encoded'
const port = 2377
const joinsAtOnce = 4
const smallBytes = 300
/** The number of rows that fit in one record. */
const newsRowsMax = 600
const periodsMs = { joins: 20, relay: 50, sessions: 250, heartbeat: 1_000, news: 2_000 }

const id = 'a'.repeat(25)
const note = { session: id, seq: 1, isQuorate: true }
const row = { id, role: 'worker', keys: { worker: new Uint8Array(32) }, generation: 1 }
const node = {
  ...row,
  kind: 'node',
  version: 1,
  createdAtMs: Date.now(),
  updatedAtMs: Date.now(),
  spec: { labels: {}, role: 'worker', availability: 'active' },
  status: { state: 'ready', address: '10.0.0.1' },
}
const rowBytes = encode(row).length
/**
 * Each message is a list of the item for its kind. Its first byte is the kind's index here, and the
 * next two bytes are the item count.
 */
const items = {
  follow: note,
  reply: note,
  note,
  beat: note,
  read: note,
  news: row,
  join: row,
  session: node,
  commit: node,
  append: node,
  nodes: node,
}
type Kind = keyof typeof items
const kinds = Object.keys(items) as Kind[]
const itemsBytes = Object.values(items).map((item) => encode(item).length)

const cluster = makeSigningKeys()
const small = new Uint8Array(smallBytes)
const signature = sign(cluster.privateKey, small)
const zeros = new Uint8Array(rowBytes * 0xffff)

function messageOf(kind: Kind, count: number): Uint8Array {
  const at = kinds.indexOf(kind)
  const body = isEncoded
    ? encodeView(new Array(count).fill(items[kind]))
    : zeros.subarray(0, count * (itemsBytes[at] ?? 0))
  return Buffer.concat([Uint8Array.of(at, count >> 8, count), body])
}

function tell(): void {
  const used: FloorUsage = { cpuMs: cpuMs('self'), v8Ms: cpuMs('self', v8Threads) }
  present(process.send, 'a channel to the parent').call(process, used)
}

class Link {
  readonly socket: Socket
  onMessage = (_kind: Kind | undefined, _count: number): void => {}
  readonly #units = createUnitParser()
  readonly #replies: (() => void)[] = []
  #seal: ((plain: Uint8Array) => Uint8Array) | undefined
  #onUnit = (_unit: Uint8Array): void => {}

  constructor(socket: Socket) {
    this.socket = socket.on('error', () => socket.destroy())
    socket.on('data', (bytes: Buffer) => {
      this.#units.push(new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.length))
      for (let unit = this.#next(); unit !== undefined; unit = this.#next()) this.#onUnit(unit)
    })
  }

  /**
   * Performs a Noise XX handshake and verifies the peer's certificate. A joining node presents no
   * certificate.
   */
  shakeHands(side: NoiseSide, staticKeys: KeyPair, isCertified = true): Promise<void> {
    const noise = createNoise({ side, staticKeys, prologue: small })
    const write = (bytes: number): boolean =>
      this.socket.write(encodeUnit(noise.write(small.subarray(0, bytes))))
    const isInitiator = side === 'initiator'
    if (isInitiator) write(0)
    return new Promise((resolve) => {
      this.#onUnit = (unit) => {
        const { length } = noise.read(unit)
        if (length === 0) return void write(smallBytes)
        if (length === smallBytes) verify(cluster.publicKey, { message: small, signature })
        if (isInitiator) write(isCertified ? smallBytes : 1)
        this.#encrypt(noise.finish())
        if (isInitiator) this.#replies.push(resolve)
        else this.send('reply')
      }
    })
  }

  write(record: Uint8Array): void {
    this.socket.write(present(this.#seal, 'keys')(record))
  }

  send(kind: Kind, count = 1): void {
    this.write(messageOf(kind, count))
  }

  ask(kind: Kind, count = 1): Promise<void> {
    this.send(kind, count)
    return new Promise((resolve) => this.#replies.push(resolve))
  }

  #next(): Uint8Array | undefined {
    return this.#units.next(unitBytesMax)
  }

  #encrypt(keys: { readonly sendKey: Uint8Array; readonly receiveKey: Uint8Array }): void {
    const cipher = 'aes-256-gcm'
    const openRecord = createRecordOpener(aesKey(keys.receiveKey), { cipher })
    this.#seal = createRecordSealer(aesKey(keys.sendKey), { cipher })
    this.#onUnit = (unit) => {
      const record = openRecord(unit)
      const [at = 0, high = 0, low = 0] = record
      const [kind, count] = [kinds[at], (high << 8) | low]
      if (isEncoded && count > 0) decode(record.subarray(3))
      if (kind === 'reply') this.#replies.shift()?.()
      else this.onMessage(kind, count)
    }
  }
}

async function dial(host: string, keys: KeyPair, isCertified = true): Promise<Link> {
  const link = new Link(connect({ host, port, noDelay: true }))
  await link.shakeHands('initiator', keys, isCertified)
  return link
}

/** Collects links and passes them to `handOn` in batches, at most once every `ms`. */
function gatherer(ms: number, handOn: (links: readonly Link[]) => Promise<void>) {
  const waiting: Link[] = []
  let dueAtMs = 0
  const go = (): void => {
    dueAtMs = performance.now() + ms
    void handOn(waiting.splice(0))
  }
  return (link: Link): void => {
    if (waiting.push(link) === 1) setTimeout(go, Math.max(0, dueAtMs - performance.now()))
  }
}

async function runManager(): Promise<void> {
  const keys = makeExchangeKeys()
  const log = await open(`${word}/${process.pid}`, 'a')
  const sessions: Link[] = []
  let [added, rowsTold] = [0, 0]
  /** Each node is committed twice: when it joins, and with its session. */
  const rows = (): number => added >> 1
  let leader: Link | undefined
  const followers: Link[] = []

  const save = async (count: number): Promise<void> => {
    const entries = messageOf('nodes', count)
    writeSync(log.fd, isEncoded ? seal(keys.privateKey, entries) : entries)
    await log.datasync()
  }
  const commit = async (count: number): Promise<void> => {
    if (leader !== undefined) return leader.ask('commit', count)
    await Promise.all([save(count), ...followers.map((link) => link.ask('append', count))])
    for (const link of followers) link.send('note')
  }
  const read = async (): Promise<unknown> =>
    leader?.ask('read') ?? Promise.all(followers.map((link) => link.ask('beat')))
  const signTable = (): Uint8Array => {
    const table = zeros.subarray(0, rows() * rowBytes)
    sign(cluster.privateKey, table)
    return table
  }
  const join = gatherer(periodsMs.joins, async (links) => {
    await read()
    await commit(links.length)
    const table = signTable()
    for (const link of links) {
      sign(cluster.privateKey, small)
      link.socket.cork()
      for (let at = 0; at < table.length; at += recordBytesMax)
        link.write(table.subarray(at, at + recordBytesMax))
      link.send('reply')
      link.socket.uncork()
    }
  })
  const welcome = gatherer(periodsMs.sessions, async (links) => {
    await Promise.all([
      writeFile(`${word}/members`, signTable(), { flush: true }),
      commit(links.length),
    ])
    for (const link of links) link.send('reply')
    sessions.push(...links)
  })
  const relay = gatherer(periodsMs.relay, async (links) => {
    await leader?.ask('beat', links.length)
    for (const link of links) link.send('reply')
  })
  const serve = (link: Link): Link => {
    link.onMessage = (kind, count) => {
      const reply = (): void => link.send('reply')
      if (kind === 'commit' || kind === 'append') added += count
      if (kind === 'join') join(link)
      else if (kind === 'session') welcome(link)
      else if (kind === 'read') void read().then(reply)
      else if (kind === 'commit') void commit(count).then(reply)
      else if (kind === 'append') void save(count).then(reply)
      else if (kind === 'beat' && leader !== undefined && link !== leader) relay(link)
      else if (kind === 'beat') reply()
      else if (kind === 'follow') followers.push(link)
    }
    return link
  }
  const server = createServer({ noDelay: true }, (socket) => {
    void serve(new Link(socket)).shakeHands('responder', keys)
  })
  await once(server.listen(port), 'listening')
  if (addresses[0] !== undefined) {
    leader = serve(await dial(addresses[0], keys))
    leader.send('follow')
  }
  setInterval(() => {
    const news = messageOf('news', Math.min(newsRowsMax, rows() - rowsTold))
    for (const link of sessions) link.write(news)
    rowsTold = rows()
  }, periodsMs.news)
  process.on('message', tell)
  tell()
}

async function runCrowd(): Promise<void> {
  const [gateway = ''] = addresses
  const sessions: Promise<void>[] = []
  const holdSession = async (keys: KeyPair, host: string): Promise<void> => {
    const link = await dial(host, keys)
    await link.ask('session')
    link.send('note')
    setInterval(() => void link.ask('beat'), periodsMs.heartbeat)
  }
  let begun = 0
  const line = async (): Promise<void> => {
    while (begun < Number(word)) {
      const host = addresses[begun++ % addresses.length] ?? ''
      // A node creates two key pairs: one as a worker, and one in case it becomes a manager.
      const [keys] = [makeExchangeKeys(), makeExchangeKeys()]
      const link = await dial(gateway, keys, false)
      await link.ask('join')
      link.socket.end()
      sessions.push(holdSession(keys, host))
    }
  }
  tell()
  await once(process, 'message')
  await Promise.all(Array.from({ length: joinsAtOnce }, line))
  await Promise.all(sessions)
  tell()
}

process.on('disconnect', () => process.exit(0))
await (role === 'crowd' ? runCrowd() : runManager())
