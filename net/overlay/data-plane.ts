// The main thread's handle to the data plane, which is a worker thread that forwards Ethernet
// frames between nodes. Handshakes run in the main thread.
//
//   main thread: tables, handshakes, stats          the plane's thread: frames, paths
//        |  -- postMessage, then an eventfd -->            |
//        |  <------------------ postMessage --             |
//
// The thread starts with the first overlay network, so it costs nothing on a node without overlay
// networks.

import type { Worker, WorkerOptions } from 'node:worker_threads'
import { unreachable } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { asId, type NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { encodeText } from '../../core/base/text.ts'
import type { OverlayNode } from '../../core/dispatch/overlay.ts'
import { closeEventFd, openEventFd, signalEventFd } from '../linux/sockets/eventfd.ts'
import { closeFd } from '../native/ffi.ts'
import { type KeyPair, sha256 } from '../secure/crypto.ts'
import { Handshakes } from './handshakes.ts'
import type {
  DataPlane,
  PlaneEndpoints,
  PlaneNetwork,
  PlaneStats,
  SilenceListener,
} from './plane.ts'
import type { PlaneCommand, PlaneReport, TaggedNode, WorkerSettings } from './plane-messages.ts'
import { nodeTagBytes } from './wire.ts'

export interface DataPlaneOptions {
  readonly ownId: NodeId
  /**
   * Returns this node's static X25519 key pair. It is called for every handshake, because nodes
   * rotate their keys.
   */
  readonly keys: () => KeyPair
  readonly hasAes: boolean
  /**
   * Port 0 selects any free port. Without a host, the data plane listens on all IPv4 and IPv6
   * addresses.
   */
  readonly listen: { readonly host?: string; readonly port: number }
  readonly steadyMs: () => number
  /** Returns milliseconds since 1970. The time is used to detect replayed handshake messages. */
  readonly nowMs: () => number
  readonly log: Log
  /** The interval at which session keys are renewed. The default is 2 minutes. */
  readonly rekeyMs?: number
  /** Starts a worker thread from the path of its program (net/base/assets.ts). */
  readonly startWorker: (path: string, options: WorkerOptions) => Worker
  /** Called if the thread exits unexpectedly, after which no frames are forwarded. */
  readonly onFatal: (error: unknown) => void
}

const program = 'net/overlay/data-plane.worker.ts'
const rekeyMs = 120_000
const statsMsMax = 5_000
/** The thread needs only a small heap, because frames are stored outside the heap. */
const heapMegabytes = { maxYoungGenerationSizeMb: 2, maxOldGenerationSizeMb: 64 }

/**
 * Starts the thread and begins listening. If the port is in use or the system lacks a required
 * feature, releases all resources and rejects with `unavailable`.
 */
export async function openDataPlane(options: DataPlaneOptions): Promise<DataPlane> {
  const wakeFd = openEventFd()
  const settings: WorkerSettings = {
    ownId: options.ownId,
    host: options.listen.host,
    port: options.listen.port,
    rekeyMs: options.rekeyMs ?? rekeyMs,
    wakeFd,
  }
  const plane = new WorkerDataPlane(options, start(options, settings), wakeFd)
  await plane.open()
  return plane
}

class WorkerDataPlane implements DataPlane {
  port = 0
  readonly #options: DataPlaneOptions
  readonly #worker: Worker
  readonly #wakeFd: number
  readonly #ended: Promise<void>
  readonly #handshakes: Handshakes
  /** The callers that wait for statistics, keyed by request number. */
  readonly #statsWaiters = new Map<number, (stats: PlaneStats) => void>()
  #onSilence: SilenceListener | undefined
  #lastStats = 0
  #isOpen = false
  #isClosing = false
  #isClosed = false

  constructor(options: DataPlaneOptions, worker: Worker, wakeFd: number) {
    this.#options = options
    this.#worker = worker
    this.#wakeFd = wakeFd
    // An exiting process waits for the worker thread, which may be blocked in a system call. The
    // thread is therefore woken on exit.
    process.on('exit', this.#wake)
    this.#ended = new Promise<void>((resolve) => {
      worker.once('exit', () => {
        this.#onExit()
        resolve()
      })
    })
    this.#handshakes = new Handshakes({
      ownTag: nodeTag(options.ownId),
      keys: options.keys,
      hasAes: options.hasAes,
      steadyMs: options.steadyMs,
      nowMs: options.nowMs,
      send: (peer, bytes, route) =>
        this.#send({ type: 'handshake', peer, bytes, ...defined({ route }) }),
      onKeys: (peer, keys, route) => this.#send({ type: 'session', peer, keys, route }),
    })
  }

  readonly #wake = (): void => signalEventFd(this.#wakeFd)

  #onExit(): void {
    this.#isClosed = true
    if (this.#isOpen && !this.#isClosing) {
      this.#options.onFatal(new CodedError('internal', 'the data plane thread exited unexpectedly'))
    }
    process.off('exit', this.#wake)
    closeEventFd(this.#wakeFd)
  }

  /** Resolves when the thread is listening. */
  async open(): Promise<void> {
    this.port = await opened(this.#worker, this.#ended)
    this.#isOpen = true
    this.#worker.on('message', (report: PlaneReport) => this.#receive(report))
    this.#worker.on('error', (error) => {
      throw error
    })
    // The thread must not keep the agent's process alive.
    this.#worker.unref()
  }

  #send(command: PlaneCommand): void {
    if (this.#isClosed) return
    this.#worker.postMessage(command)
    this.#wake()
  }

  #receive(report: PlaneReport): void {
    switch (report.type) {
      case 'handshake-wanted':
        return this.#handshakes.request(report.peer)
      case 'handshake':
        return this.#handshakes.receive(report.bytes, report.route)
      case 'silence':
        return this.#onSilence?.(asId<NodeId>(report.peer), report.isSilent)
      case 'stats':
        this.#statsWaiters.get(report.number)?.(report.stats)
        this.#statsWaiters.delete(report.number)
        return
      case 'log':
        return this.#options.log(...report.record)
      case 'failed':
        return this.#options.log('error', 'overlay.failed', { reason: report.message })
      case 'opened':
      case 'closed':
        return
      default:
        return unreachable(report)
    }
  }

  addNetwork(network: PlaneNetwork): void {
    this.#send({ type: 'network', network })
  }

  removeNetwork(vni: number): void {
    this.#send({ type: 'network-removed', vni })
  }

  setEndpoints(vni: number, change: PlaneEndpoints): void {
    this.#send({ type: 'endpoints', vni, change })
  }

  setNodes(nodes: readonly OverlayNode[]): void {
    const tagged: TaggedNode[] = nodes
      .filter((node) => node.id !== this.#options.ownId)
      .map((node) => ({ ...node, tag: nodeTag(node.id) }))
    this.#handshakes.setNodes(tagged)
    const isRelay = nodes.some(({ id, isManager }) => isManager && id === this.#options.ownId)
    this.#send({ type: 'nodes', nodes: tagged, isRelay })
  }

  watchSilence(listener: SilenceListener): void {
    this.#onSilence = listener
  }

  adoptTcp(fd: number, head: Uint8Array): void {
    if (this.#isClosing || this.#isClosed) closeFd(fd)
    else this.#send({ type: 'adopt', fd, head })
  }

  async stats(): Promise<PlaneStats> {
    const number = ++this.#lastStats
    this.#send({ type: 'stats', number })
    return await new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#statsWaiters.delete(number)
        reject(new CodedError('timeout', `the data plane did not respond within ${statsMsMax} ms`))
      }, statsMsMax)
      this.#statsWaiters.set(number, (stats) => {
        clearTimeout(timer)
        resolve(stats)
      })
    })
  }

  async close(): Promise<void> {
    this.#isClosing = true
    this.#worker.ref()
    this.#send({ type: 'close' })
    await this.#ended
  }
}

/** Starts the worker thread, and closes the eventfd if that fails. */
function start({ startWorker }: DataPlaneOptions, workerData: WorkerSettings): Worker {
  try {
    return startWorker(program, { workerData, resourceLimits: heapMegabytes })
  } catch (error) {
    closeEventFd(workerData.wakeFd)
    throw error
  }
}

/** Returns a node's tag, which is the 6-byte hash of its ID that identifies it on the wire. */
export function nodeTag(id: NodeId): number {
  const digest = sha256(encodeText(`skep-node ${id}`))
  return digest.subarray(0, nodeTagBytes).reduce((sum, byte) => sum * 256 + byte, 0)
}

function opened(worker: Worker, ended: Promise<void>): Promise<number> {
  return new Promise((resolve, reject) => {
    worker.once('message', (report: PlaneReport) => {
      if (report.type === 'opened') resolve(report.port)
      else
        reject(
          new CodedError('unavailable', report.type === 'failed' ? report.message : report.type),
        )
    })
    worker.once('error', reject)
    void ended.then(() =>
      reject(new CodedError('unavailable', 'the data plane thread exited during startup')),
    )
  })
}
