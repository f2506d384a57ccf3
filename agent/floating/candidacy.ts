// Runs the election of one floating address on one interface, by connecting the rules in
// core/machine/floating-address.ts to a packet socket, a timer and the kernel's addresses.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { seededRandom } from '../../core/base/random.ts'
import {
  Election,
  type ElectionEffect,
  type ElectionEvent,
  type ElectionMessage,
  electionMessages,
  lifetimeMs,
  rankBytes,
  restartLifetimeMs,
} from '../../core/machine/floating-address.ts'
import type { FloatingReport } from '../../core/object/floating-address.ts'
import { ClientWatch } from '../../net/linux/neighbors/client-watch.ts'
import { markBytes, type NeighborFrame } from '../../net/linux/neighbors/neighbor-frames.ts'
import { NeighborProbe, type ProbeTarget } from '../../net/linux/neighbors/neighbor-probe.ts'
import type { Netlink } from '../../net/linux/netlink/netlink.ts'
import { EPOLLIN } from '../../net/linux/sockets/epoll.ts'
import { Poller } from '../../net/linux/sockets/poller.ts'
import type { Clock } from '../base/clock.ts'
import { hostCidr } from './floating-links.ts'

export interface CandidacyOptions {
  readonly target: ProbeTarget
  /** Whether the interface still has the address from the previous run of the agent. */
  readonly isHeld: boolean
  readonly isReserve: () => boolean
  readonly clusterId: string
  readonly netlink: Netlink
  readonly isOwnMac: (mac: string) => boolean
  /** Called when `report` may have changed. */
  readonly onChange: () => void
  readonly fail: (error: unknown) => void
  readonly clock: Clock
  readonly log: Log
}

/** A poller cannot be closed, so all candidacies of the process share one. */
let sharedPoller: Poller | undefined

export class Candidacy {
  readonly target: ProbeTarget
  readonly #options: CandidacyOptions
  readonly #poller: Poller
  readonly #socket: NeighborProbe
  readonly #clients: ClientWatch
  readonly #election: Election
  readonly #marks: Readonly<Record<ElectionMessage, Buffer>>
  /** The start of a mark that ends with a rank. */
  readonly #rankPrefix: Buffer
  /** The reason why the kernel has refused the address, until a later attempt succeeds. */
  #fault: string | undefined
  #cancelTimer: (() => void) | undefined
  #timerAtMs = Infinity

  /** Throws a CodedError if the packet socket cannot be opened. */
  constructor(options: CandidacyOptions) {
    const { target, isHeld, clusterId, clock } = options
    this.target = target
    this.#options = options
    const markOf = (letter: string): Buffer => Buffer.alloc(markBytes, letter + clusterId)
    this.#marks = { claim: markOf('B'), release: markOf('F'), offer: markOf('J'), bid: markOf('N') }
    this.#rankPrefix = markOf('R').subarray(0, -rankBytes)
    const random = seededRandom(clock.randomBytes(16))
    this.#election = new Election({ mac: target.mac, isHeld, random, nowMs: clock.steadyMs() })
    sharedPoller ??= new Poller()
    this.#poller = sharedPoller
    this.#socket = new NeighborProbe(target)
    try {
      this.#clients = new ClientWatch(target)
    } catch (error) {
      this.#socket.close()
      throw error
    }
    const onReady = (): void => {
      try {
        this.#receive()
      } catch (error) {
        options.fail(error)
      }
    }
    if (!this.#poller.add(this.#socket.fd, EPOLLIN, { onReady })) {
      this.#socket.close()
      this.#clients.close()
      throw new CodedError('unavailable', 'the kernel cannot watch another socket')
    }
    this.#tick()
  }

  get isHolder(): boolean {
    return this.#election.isHolder
  }

  get report(): FloatingReport {
    const { address } = this.target
    if (this.#fault !== undefined) return { address, state: 'unable', detail: this.#fault }
    if (this.isHolder) return { address, state: 'holding' }
    const detail = this.#election.foreignMac
    return { address, state: detail === undefined ? 'standby' : 'conflict', ...defined({ detail }) }
  }

  /** Called when another program has removed the address. */
  noteLoss(): void {
    this.#step({ type: 'lost', nowMs: this.#options.clock.steadyMs() })
  }

  /**
   * Ends the candidacy. A holder passes the address on immediately, keeps it for the next run of the
   * agent, or leaves the kernel's address as it is.
   */
  close(how: 'release' | 'keep' | 'leave'): void {
    this.#cancelTimer?.()
    if (this.isHolder && how === 'keep') this.#hold(restartLifetimeMs)
    else if (this.isHolder && how === 'release') {
      this.#perform({ type: 'drop' })
      this.#perform({ type: 'release' })
    }
    this.#poller.forget(this.#socket.fd)
    this.#socket.close()
    this.#clients.close()
  }

  #receive(): void {
    const { isOwnMac, clock } = this.#options
    if (this.#clients.poll()) this.#step({ type: 'client', nowMs: clock.steadyMs() })
    for (const frame of this.#socket.receive()) {
      const event = this.#eventOf(frame, clock.steadyMs())
      if (event !== undefined && !isOwnMac(frame.mac)) this.#step(event)
    }
  }

  #eventOf(frame: NeighborFrame, nowMs: number): ElectionEvent | undefined {
    if (frame.type === 'answer') return { ...frame, nowMs }
    const { mac, mark } = frame
    if (mark.subarray(0, -rankBytes).equals(this.#rankPrefix))
      return { type: 'rank', mac, rank: mark.readUIntBE(markBytes - rankBytes, rankBytes), nowMs }
    const type = electionMessages.find((each) => this.#marks[each].equals(mark))
    return type && { type, mac, nowMs }
  }

  #markWith(rank: number): Buffer {
    const mark = Buffer.concat([this.#rankPrefix], markBytes)
    mark.writeUIntBE(rank, markBytes - rankBytes, rankBytes)
    return mark
  }

  #tick(): void {
    const { clock, isReserve } = this.#options
    this.#step({ type: 'tick', nowMs: clock.steadyMs(), isReserve: isReserve() })
  }

  #step(event: ElectionEvent): void {
    const { clock, onChange } = this.#options
    const election = this.#election
    const [wasHolder, foreignMac, fault] = [election.isHolder, election.foreignMac, this.#fault]
    for (const effect of election.step(event)) {
      if (this.#perform(effect)) continue
      election.step({ type: 'lost', nowMs: event.nowMs })
      break
    }
    if (election.wakeAtMs !== this.#timerAtMs) {
      this.#cancelTimer?.()
      this.#timerAtMs = election.wakeAtMs
      const delayMs = Math.max(0, Math.ceil(election.wakeAtMs - clock.steadyMs()))
      this.#cancelTimer = clock.after(delayMs, this.#onTimer)
    }
    const isSame = wasHolder === election.isHolder && foreignMac === election.foreignMac
    if (!isSame || fault !== this.#fault) onChange()
  }

  readonly #onTimer = (): void => {
    this.#timerAtMs = Infinity
    // After a stall of the event loop, the answer to the last probe may be waiting in the socket.
    this.#receive()
    this.#tick()
  }

  /** Returns false if the kernel has refused the address. */
  #perform(effect: ElectionEffect): boolean {
    if (effect.type === 'hold') return this.#hold(lifetimeMs)
    // A node whose kernel refuses the address must not take it away from a reserve.
    if (effect.type === 'bid' && this.#fault !== undefined) return true
    if (effect.type === 'drop') this.#drop()
    else if (effect.type === 'probe') this.#socket.probe(effect.to)
    else if (effect.type === 'announce') this.#socket.announce()
    else if (effect.type === 'rank') this.#socket.probeWith(this.#markWith(effect.rank))
    else this.#socket.probeWith(this.#marks[effect.type])
    return true
  }

  #hold(ms: number): boolean {
    const { address, interfaceIndex: index } = this.target
    try {
      const cidr = hostCidr(address)
      this.#options.netlink.holdFloatingAddress({ index, cidr, lifetimeSeconds: ms / 1_000 })
      this.#fault = undefined
      return true
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#fault = error.message
      return false
    }
  }

  #drop(): void {
    dropAddress(this.#options, this.target.address, this.target.interfaceIndex)
  }
}

/** Removes a floating address. A failure is only logged, because the address expires anyway. */
export function dropAddress(
  { netlink, log }: Pick<CandidacyOptions, 'netlink' | 'log'>,
  address: string,
  index: number,
): void {
  try {
    netlink.removeAddress({ index, cidr: hostCidr(address) })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    log('warn', 'address.not-removed', { address, reason: error.message })
  }
}
