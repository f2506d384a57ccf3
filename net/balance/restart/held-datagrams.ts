// Keeps the datagrams for a task on another node while that node cannot take them, as during an upgrade from an older release. UDP has no
// handshake, so the sender learns only afterwards that a datagram was not delivered.
//
//   sent --response--> forgotten
//     '--the flow fails--> held --a node can take it--> sent again
//
// A datagram is sent again only if the other node has refused the flow, or if the task has responded
// on this flow before. The clients of such protocols repeat unanswered requests themselves, so their
// servers tolerate a duplicate. One-way traffic, such as metrics, is not duplicated.

import type { BalanceClock } from '../published-port.ts'

export interface Datagram {
  readonly data: Uint8Array
  /** The time at which the datagram arrived from the client. */
  readonly atMs: number
}

/** After this many unanswered datagrams, a flow's datagrams are not copied until a response. */
const unansweredMax = 64
/** The limits hold 200 datagrams a second for longer than they may wait. */
const heldMax = 4_096
const heldBytesMax = 4 * 1024 * 1024
const retryMs = 10
const sendsPerRetry = 16

/** The datagrams of one flow that have not been answered. */
export class UnansweredDatagrams {
  #datagrams: Datagram[] | undefined = []
  #hasResponse = false

  noteSent(data: Uint8Array, atMs: number): void {
    if (this.#datagrams?.length === unansweredMax) this.#datagrams = undefined
    this.#datagrams?.push({ data: Buffer.from(data), atMs })
  }

  noteResponse(): void {
    this.#hasResponse = true
    this.#datagrams ??= []
    this.#datagrams.shift()
  }

  /** Returns the datagrams that should be sent again now that the flow has failed. */
  toRepeat(isRefused: boolean): readonly Datagram[] {
    return isRefused || this.#hasResponse ? (this.#datagrams ?? []) : []
  }
}

export interface HeldDatagramsOptions<Client> {
  readonly clock: Pick<BalanceClock, 'nowMs'>
  readonly holdMs: number
  /** Returns false if the datagram must keep waiting. */
  readonly send: (datagram: Datagram, from: Client) => boolean
  readonly onDropped: () => void
}

/** The datagrams of one port that wait for a task, in the order in which they were added. */
export class HeldDatagrams<Client> {
  readonly #options: HeldDatagramsOptions<Client>
  #queue: { readonly datagram: Datagram; readonly from: Client }[] = []
  #bytes = 0
  #timer: NodeJS.Timeout | undefined

  constructor(options: HeldDatagramsOptions<Client>) {
    this.#options = options
  }

  get size(): number {
    return this.#queue.length
  }

  add(datagram: Datagram, from: Client): void {
    const bytes = this.#bytes + datagram.data.length
    if (this.size >= heldMax || bytes > heldBytesMax) return this.#options.onDropped()
    this.#bytes = bytes
    this.#queue.push({ datagram, from })
    this.#timer ??= setInterval(() => this.#retry(), retryMs).unref()
  }

  close(): void {
    clearInterval(this.#timer)
    this.#timer = undefined
    this.#queue = []
    this.#bytes = 0
  }

  #retry(): void {
    const { clock, holdMs, send, onDropped } = this.#options
    const nowMs = clock.nowMs()
    for (const { datagram, from } of this.#queue.slice(0, sendsPerRetry)) {
      if (nowMs - datagram.atMs >= holdMs) onDropped()
      else if (!send(datagram, from)) return
      this.#queue.shift()
      this.#bytes -= datagram.data.length
    }
    if (this.size === 0) this.close()
  }
}
