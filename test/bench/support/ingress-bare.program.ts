// The lower bound for ingress.bench.ts: a loop that makes only the system calls that a published
// port needs. It has no event loop, counters, load balancing, encryption or backpressure, so it
// works only for small requests.
//
//   both PORT TASK TCP-PORT UDP-PORT           relays this host's TCP and UDP clients to the task
//   clients PORT HOST TUNNEL-PORT              relays the same clients into a tunnel connection
//   task TUNNEL-PORT TASK TCP-PORT UDP-PORT    relays the tunnel connection to the task
//
// The tunnel carries frames of id (u32), length (u32) and data, with one send for each epoll wait.
// The id is the client's descriptor, or `udpBit` plus its port. An empty frame means that the
// client has closed. Like Skep, the relay connects to the task from the client's address.

import { EPOLLET, EPOLLIN, EPOLLRDHUP, Epoll } from '../../../net/linux/sockets/epoll.ts'
import { ReceiveBatch, receiveBatchBytes } from '../../../net/linux/sockets/receive-batch.ts'
import { listen, openTcpListener, openUdpSocket } from '../../../net/linux/sockets/socket.ts'
import {
  decodeDualStackAddress,
  socketAddressKey,
} from '../../../net/linux/sockets/socket-address.ts'
import { SocketCalls } from '../../../net/linux/sockets/socket-calls.ts'
import { Memory } from '../../../net/native/memory.ts'

const [role, portText, host = '', ...ports] = process.argv.slice(2)
const port = Number(portText)
const [tcpPort = 0, udpPort = 0] = ports.map(Number)
const udpBit = 0x1_0000
const bytesMax = 1_048_576
const frameBytesMax = 4_096

const calls = new SocketCalls()
const epoll = new Epoll()
/** The read handlers, indexed by descriptor. */
const readers: (((events: number) => void) | undefined)[] = []
const [input, output] = [new Memory(bytesMax), new Memory(bytesMax)]
let [inputBytes, outputBytes] = [0, 0]
let tunnel = -1
/**
 * Maps each frame id to a function that forwards bytes from `input`, or closes the connection if
 * the length is 0.
 */
const writers = new Map<number, (at: number, length: number) => void>()

function watch(fd: number, read: (events: number) => void): void {
  readers[fd] = read
  epoll.add(fd, EPOLLIN | EPOLLRDHUP | EPOLLET)
}

function close(fd: number): void {
  if (readers[fd] !== undefined) calls.close(fd)
  readers[fd] = undefined
}

function onClients(take: (fd: number) => void): void {
  const listener = openTcpListener({ host: '0.0.0.0', port })
  calls.tuneListener(listener)
  listen(listener, 4_096)
  watch(listener, () => {
    for (let fd = calls.accept(listener); fd >= 0; fd = calls.accept(listener)) take(fd)
  })
}

/**
 * Watches a UDP socket level-triggered, because UDP has no short read that shows the socket is
 * drained. A single datagram then costs one call.
 */
function watchDatagrams(fd: number, read: () => void): void {
  readers[fd] = read
  epoll.add(fd, EPOLLIN)
}

/**
 * Listens for datagrams. `begin` is called for each new client, and returns the handler for all
 * datagrams of that client.
 */
function onDatagrams(begin: (fd: number, name: Uint8Array) => (bytes: Uint8Array) => void): void {
  const fd = openUdpSocket({ host: '0.0.0.0', port })
  const batch = new ReceiveBatch(new Memory(receiveBatchBytes))
  const flows = new Map<number | string, (bytes: Uint8Array) => void>()
  watchDatagrams(fd, () => {
    const count = batch.receive(fd)
    for (let index = 0; index < count; index++) {
      const from = socketAddressKey(batch.memory.view, batch.addressAt(index))
      if (!flows.has(from)) flows.set(from, begin(fd, batch.addressOf(index)))
      flows.get(from)?.(batch.bytesOf(index))
    }
  })
}

function dialDatagrams(client: string): number {
  const fd = openUdpSocket({ host: client, port: 0, isTransparent: true })
  calls.connect(fd, { host, port: udpPort })
  return fd
}

function relay(from: number, to: number): void {
  watch(from, (events) => {
    const length = calls.read(from)
    if (length > 0) calls.sendRead(to, length)
    if ((events & EPOLLRDHUP) !== 0) for (const fd of [from, to]) close(fd)
  })
}

function addFrame(id: number, length: number): void {
  output.view.setUint32(outputBytes, id)
  output.view.setUint32(outputBytes + 4, length)
  outputBytes += 8 + length
}

function readFrame(fd: number, id: number): void {
  const length = calls.readTo(fd, output.locate(outputBytes + 8), frameBytesMax)
  if (length > 0) addFrame(id, length)
}

function joinTunnel(fd: number, id: number): void {
  writers.set(id, (at, length) => {
    if (length > 0) calls.sendFrom(fd, input.locate(at), length)
    else end()
  })
  const end = (): void => {
    writers.delete(id)
    close(fd)
  }
  watch(fd, (events) => {
    readFrame(fd, id)
    if ((events & EPOLLRDHUP) === 0) return
    addFrame(id, 0)
    end()
  })
}

/** Reads frames from the tunnel. `open` is called for an id that has no writer yet. */
function readTunnel(fd: number, open?: (id: number) => void): void {
  tunnel = fd
  watch(fd, () => {
    inputBytes += Math.max(0, calls.readTo(fd, input.locate(inputBytes), bytesMax - inputBytes))
    let at = 0
    while (at + 8 <= inputBytes && at + 8 + input.view.getUint32(at + 4) <= inputBytes) {
      const [id, length] = [input.view.getUint32(at), input.view.getUint32(at + 4)]
      if (length > 0 && !writers.has(id)) open?.(id)
      writers.get(id)?.(at + 8, length)
      at += 8 + length
    }
    input.bytes.copyWithin(0, at, inputBytes)
    inputBytes -= at
  })
}

function serveBoth(): void {
  onClients((client) => {
    const task = calls.dial({ host, port: tcpPort }, calls.peer().host)
    relay(client, task)
    relay(task, client)
  })
  onDatagrams((fd, name) => {
    const task = dialDatagrams(decodeDualStackAddress(name).host)
    watchDatagrams(task, () => calls.sendTo(fd, calls.bytes(calls.read(task)), name))
    return (bytes) => calls.send(task, bytes)
  })
}

function serveClients(): void {
  readTunnel(calls.dial({ host, port: tcpPort }))
  onClients((fd) => joinTunnel(fd, fd))
  onDatagrams((fd, name) => {
    const id = udpBit + decodeDualStackAddress(name).port
    writers.set(id, (at, length) => calls.sendTo(fd, input.bytes.subarray(at, at + length), name))
    return (bytes) => {
      output.bytes.set(bytes, outputBytes + 8)
      addFrame(id, bytes.length)
    }
  })
}

function serveTask(): void {
  onClients((fd) => {
    const client = calls.peer().host
    readTunnel(fd, (id) => {
      if (id < udpBit) return joinTunnel(calls.dial({ host, port: tcpPort }, client), id)
      const task = dialDatagrams(client)
      writers.set(id, (at, length) => calls.sendFrom(task, input.locate(at), length))
      watchDatagrams(task, () => readFrame(task, id))
    })
  })
}

if (role === 'both') serveBoth()
else if (role === 'clients') serveClients()
else if (role === 'task') serveTask()
else throw new Error(`the role must be both, clients or task, not ${role}`)
console.log('listening')
for (;;) {
  const count = epoll.wait(1_000)
  for (let at = 0; at < count; at++) readers[epoll.fdAt(at)]?.(epoll.eventsAt(at))
  if (outputBytes > 0) calls.sendFrom(tunnel, output.locate(0), outputBytes)
  outputBytes = 0
}
