// One published TCP port: it accepts, finds a backend that answers, and carries bytes both ways.
//
//   client --accept--> [held, not read] --connect--> backend A refused
//                            |          --connect--> backend B ok --> relay
//                            +--- no backend for 10 s ---> reset
//
// Until a backend has answered not one byte is read from the client, so an attempt that fails
// costs nothing and the next backend gets the same connection. The relay keeps what TCP says: a
// half-close goes through as one, a reset as a reset, and who does not read is not written to.

import type { Server, Socket } from 'node:net'
import { defined } from '../../core/base/defined.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import { makeTcpServer } from '../linux/sockets/tcp-socket.ts'
import type { BackendPool, ClientFlow, TaskBackend } from './backend.ts'
import { ClientAdmission } from './client-admission.ts'
import { FastPath, relayTools } from './fast-path.ts'
import { destinationOf, explainListen, listenForBoth } from './listen.ts'
import { adoptSocket } from './local-delivery.ts'
import { readProxyHeader } from './proxy-header.ts'
import { encodeProxyHeader, type ProxiedPair } from './proxy-protocol.ts'
import type { PortOptions, PortState, ProtocolPort } from './published-port.ts'
import { TaskConnector } from './task-connector.ts'

/** How often a port that another program holds is tried again. */
const listenRetryMs = 1_000
const backlog = 4_096
/** How long a balancer may take to send its PROXY header. */
const headerMs = 5_000

/** Takes a descriptor of the listener, to accept by and to close. */
type Borrower = (fd: number) => void

export class TcpPort implements ProtocolPort {
  readonly connector: TaskConnector
  readonly pool: BackendPool
  readonly #options: PortOptions
  readonly #closing = new AbortController()
  readonly #admission: ClientAdmission
  /** Of those that Node's sockets serve, the ones on whose connection nothing was sent yet. */
  readonly #silent = new Set<ClientFlow>()
  #fast: FastPath | undefined
  #borrower: Borrower | undefined
  #server: Server | undefined
  #state: PortState = { state: 'starting' }
  #badHeaders = 0
  #isExhausted = false

  constructor(options: PortOptions) {
    this.#options = options
    this.connector = new TaskConnector(options)
    this.pool = this.connector.pool
    this.#admission = new ClientAdmission(options, () => this.#silentFlows())
    this.#open().catch((error) => this.#fail(error))
  }

  state(): PortState {
    return {
      ...this.#state,
      ...(this.#isExhausted ? { reason: exhausted } : {}),
      connections: this.#admission.count,
      held: this.connector.held,
      refused: this.#admission.refused,
      badHeaders: this.#badHeaders,
    }
  }

  setPolicy(policy: IngressPolicy): void {
    this.connector.policy = policy
    this.#admission.setPolicy(policy)
  }

  expire(nowMs: number): void {
    this.connector.expire(nowMs)
    // There may have been no descriptor for it.
    if (this.#borrower !== undefined) this.lend(this.#borrower)
  }

  /** To be called after a change of the pool. */
  wake(): void {
    this.connector.wake()
  }

  /** Leaves accepting to somebody else, as soon as it listens; undefined: it accepts by itself again. */
  lend(borrower: Borrower | undefined): void {
    this.#borrower = borrower
    if (borrower === undefined) return this.#fast?.reclaim()
    const fd = this.#fast?.lend()
    if (fd !== undefined) borrower(fd)
  }

  /** Serves a client that the borrower has accepted and not read; false, and it is the caller's still, if it cannot. */
  takeBack(fd: number, client: SocketAddress): boolean {
    this.#fast?.take(fd, client)
    return this.#fast !== undefined
  }

  /** Stops listening at once. What is relayed goes on; what still waits for a backend is reset. */
  close(): void {
    this.#closing.abort()
    this.#server?.close()
    this.#server = undefined
    this.#fast?.close()
    this.connector.close()
  }

  // listening

  async #open(): Promise<void> {
    const { clock, port, log } = this.#options
    const signal = this.#closing.signal
    while (!signal.aborted) {
      try {
        if (!this.#listenFast()) this.#server = await this.#listen(signal)
        this.#state = { state: 'listening' }
        return
      } catch (error) {
        const reason = explainListen(port, 'tcp', error)
        if (this.#state.reason !== reason) log('warn', 'ingress.listen-failed', { port, reason })
        this.#state = { state: 'failed', reason }
      }
      await clock.sleep(listenRetryMs, signal).catch(() => undefined)
    }
  }

  /** False where the system does not allow it. */
  #listenFast(): boolean {
    const { port, hasFastPath } = this.#options
    const tools = hasFastPath === false ? undefined : relayTools()
    if (tools === undefined) return false
    const fast = new FastPath({
      tools,
      delivery: this.#options,
      host: {
        admit: (address) => this.#admission.admit(address),
        dismiss: (address) => this.#dismiss(address),
        choose: (client, fd) => {
          if (this.#admission.isProxy(client.host)) return undefined
          const { clock } = this.#options
          const backend = this.pool.pick(clock.nowMs(), new Set(), client.host)
          if (backend === undefined) return undefined
          const source = { address: client.host, port: client.port }
          const head = this.#headFor(() => ({ source, destination: destinationOf(fd) }))
          return { backend, ...defined({ head }) }
        },
        connectTimeoutMs: () => this.connector.connectTimeoutMs,
        // Node's sockets live by promises, which a turn of the fast path does not run.
        serve: (fd, client, first) =>
          void setImmediate(() => this.#adopt({ fd, address: client.host, first })),
        onExhausted: (isExhausted) => this.#noteExhausted(isExhausted),
      },
    })
    fast.listen(port, backlog)
    this.#fast = fast
    if (this.#borrower !== undefined) this.lend(this.#borrower)
    return true
  }

  async #listen(signal: AbortSignal): Promise<Server> {
    const { port } = this.#options
    const server = makeTcpServer({
      allowHalfOpen: true,
      pauseOnConnect: true,
      noDelay: true,
      onConnection: (client) => {
        this.#noteExhausted(false)
        this.#accept(client)
      },
      // An error of listening is handled below.
      onError: ({ syscall }) => {
        if (syscall === 'accept') this.#noteExhausted(true)
      },
    })
    await listenForBoth(server, { port, backlog })
    if (signal.aborted) server.close()
    return server
  }

  #noteExhausted(isExhausted: boolean): void {
    const { port, log } = this.#options
    if (isExhausted && !this.#isExhausted) {
      log('warn', 'ingress.exhausted', { port, reason: exhausted })
    }
    this.#isExhausted = isExhausted
  }

  #fail(error: unknown): void {
    const reason = explainListen(this.#options.port, 'tcp', error)
    this.#state = { state: 'failed', reason }
    this.#options.log('error', 'ingress.failed', { port: this.#options.port, reason })
  }

  // one client

  #silentFlows(): readonly ClientFlow[] {
    const fast = [...(this.#fast?.relays ?? [])].filter(({ isSilent }) => isSilent)
    return [...fast, ...this.#silent]
  }

  #dismiss(address: string): void {
    this.#admission.dismiss(address)
    this.pool.sweep()
  }

  /** The PROXY header for a task, if it wants one. */
  #headFor(pair: () => ProxiedPair): Buffer | undefined {
    const version = this.connector.policy?.proxyProtocol ?? 'none'
    return version === 'none' ? undefined : encodeProxyHeader(version, pair())
  }

  #accept(client: Socket): void {
    const address = plainAddress(client.remoteAddress)
    if (this.#admission.admit(address)) this.#take(client, { address })
    else client.resetAndDestroy()
  }

  /** A client that the fast path has handed over. */
  #adopt(from: { fd: number; address: string; first: TaskBackend | undefined }): void {
    try {
      this.#take(adoptSocket(from.fd), from)
    } catch (error) {
      this.#options.log('warn', 'ingress.connection-failed', { reason: reasonOf(error) })
      this.#dismiss(from.address)
    }
  }

  #take(client: Socket, from: { address: string; first?: TaskBackend | undefined }): void {
    // The relay handles a reset; here it must only not end the process.
    client.on('error', () => undefined)
    client.once('close', () => this.#dismiss(from.address))
    this.#serve(client, from.first).catch((error) => {
      this.#options.log('error', 'ingress.connection-failed', { reason: reasonOf(error) })
      client.resetAndDestroy()
    })
  }

  async #serve(client: Socket, first: TaskBackend | undefined): Promise<void> {
    const pair = await this.#pairOf(client)
    if (pair === undefined) {
      this.#badHeaders += 1
      client.resetAndDestroy()
      return
    }
    const gone = new AbortController()
    if (client.destroyed) gone.abort('gone')
    client.once('close', () => gone.abort('gone'))
    const found = await this.connector.find({ from: pair.source, first, signal: gone.signal })
    if (found === undefined) {
      this.#admission.refused += 1
      client.resetAndDestroy()
      return
    }
    const head = this.#headFor(() => pair)
    if (head !== undefined) found.upstream.write(head)
    const flow = this.connector.join({ client, ...found })
    if (!found.backend.flows.has(flow)) return
    const onData = (): void => void this.#silent.delete(flow)
    this.#silent.add(flow)
    client.once('data', onData)
    found.upstream.once('data', onData)
    found.upstream.once('close', onData)
  }

  /** Who asks, and for what; undefined if a balancer has sent no good header. */
  async #pairOf(client: Socket): Promise<ProxiedPair | undefined> {
    const address = plainAddress(client.remoteAddress)
    const own = {
      source: { address, port: client.remotePort ?? 0 },
      destination: { address: plainAddress(client.localAddress), port: this.#options.port },
    }
    if (!this.#admission.isProxy(address)) return own
    try {
      const { pair } = await readProxyHeader(client, headerMs)
      return pair ?? own
    } catch (error) {
      const reason = reasonOf(error)
      this.#options.log('debug', 'ingress.bad-header', { balancer: address, reason })
      return undefined
    }
  }
}

const exhausted =
  'no free descriptors: clients wait until others are gone; raise the limit of open files (LimitNOFILE of the service)'

/** An IPv4 client of a socket for both versions is an IPv4 client. */
function plainAddress(address = ''): string {
  return address.startsWith('::ffff:') ? address.slice(7) : address
}
