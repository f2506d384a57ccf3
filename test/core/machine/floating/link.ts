// Simulates machines on an Ethernet link that elect the holder of a floating address. Each machine
// has a kernel, which answers probes while it has the address, and a client's neighbor entry.

import { below, numberedRandom, type Random } from '../../../../core/base/random.ts'
import {
  Election,
  type ElectionEffect,
  type ElectionEvent,
  type ElectionMessage,
  lifetimeMs,
} from '../../../../core/machine/floating-address.ts'

const stepMs = 5

type Packet =
  | { readonly type: 'answer' | ElectionMessage; readonly mac: string }
  | { readonly type: 'rank'; readonly mac: string; readonly rank: number }

export interface Machine {
  readonly mac: string
  /** Machines hear each other if they are on the same side of a split. */
  side: number
  /** Undefined while no agent runs. */
  election: Election | undefined
  isHung: boolean
  isReserve: boolean
  /** The time at which the kernel removes the address. */
  expiresAtMs: number
  /** The MAC address to which a client next to this machine sends the address's packets. */
  clientEntry: string | undefined
  /** Whether that client sends packets. */
  hasClient: boolean
  takeCount: number
  readonly inbox: Packet[]
}

export class Link {
  readonly random: Random
  readonly machines: readonly Machine[]
  nowMs = 0
  lossPercent = 0
  broadcastCount = 0
  #inFlight: (() => void)[] = []

  constructor(count: number, seed = 1) {
    this.random = numberedRandom(seed)
    this.machines = Array.from({ length: count }, (_, index) => ({
      mac: `02:00:00:00:00:${10 + index}`,
      side: 0,
      election: undefined,
      isHung: false,
      isReserve: false,
      expiresAtMs: 0,
      clientEntry: undefined,
      hasClient: false,
      takeCount: 0,
      inbox: [],
    }))
  }

  holders(): readonly Machine[] {
    return this.machines.filter((machine) => this.#has(machine))
  }

  start(machine: Machine): void {
    const { random, nowMs } = this
    machine.election = new Election({ mac: machine.mac, isHeld: this.#has(machine), random, nowMs })
    machine.isHung = false
    machine.inbox.length = 0
  }

  /** Stops the agent as `agent stop` does. */
  release(machine: Machine): void {
    if (machine.election?.isHolder) this.#perform(machine, [{ type: 'drop' }, { type: 'release' }])
    machine.election = undefined
  }

  /** Removes the address as another program would. */
  removeAddress(machine: Machine): void {
    machine.expiresAtMs = 0
    if (!machine.isHung) this.#step(machine, { type: 'lost', nowMs: this.nowMs })
  }

  run(ms: number, check: () => void = () => undefined): void {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs; check()) {
      this.nowMs += stepMs
      const { nowMs } = this
      for (const deliver of this.#inFlight.splice(0)) deliver()
      for (const machine of this.machines.filter(({ isHung }) => !isHung)) {
        if (this.#isAddressed(machine)) this.#step(machine, { type: 'client', nowMs })
        for (const packet of machine.inbox.splice(0)) this.#step(machine, { ...packet, nowMs })
        this.#step(machine, { type: 'tick', nowMs, isReserve: machine.isReserve })
      }
    }
  }

  /** Returns the time until the condition holds, or Infinity if it does not within a minute. */
  timeUntil(isSo: () => boolean): number {
    const startMs = this.nowMs
    while (!isSo() && this.nowMs - startMs < 60_000) this.run(stepMs)
    return isSo() ? this.nowMs - startMs : Infinity
  }

  #isAddressed({ mac, side }: Machine): boolean {
    return this.machines.some((at) => at.hasClient && at.side === side && at.clientEntry === mac)
  }

  #has(machine: Machine): boolean {
    return machine.expiresAtMs > this.nowMs
  }

  #step(machine: Machine, event: ElectionEvent): void {
    this.#perform(machine, machine.election?.step(event) ?? [])
  }

  #perform(from: Machine, effects: readonly ElectionEffect[]): void {
    for (const effect of effects) {
      if (effect.type === 'hold') {
        if (!this.#has(from)) from.takeCount += 1
        from.expiresAtMs = this.nowMs + lifetimeMs
      } else if (effect.type === 'drop') from.expiresAtMs = 0
      else this.#send(from, effect)
    }
  }

  #send(from: Machine, effect: ElectionEffect): void {
    const { type } = effect
    const only = effect.type === 'probe' ? effect.to : undefined
    if (only === undefined) this.broadcastCount += 1
    if (type === 'announce') from.clientEntry = from.mac
    for (const to of this.machines) {
      if (to === from || (only ?? to.mac) !== to.mac) continue
      this.#carry(from, to, () => {
        if (type === 'announce') {
          to.clientEntry = from.mac
          to.inbox.push({ type: 'answer', mac: from.mac })
          return
        }
        if (type === 'rank') to.inbox.push({ ...effect, mac: from.mac })
        else if (type !== 'probe' && type !== 'hold' && type !== 'drop')
          to.inbox.push({ type, mac: from.mac })
        if (!this.#has(to)) return
        this.#carry(to, from, () => from.inbox.push({ type: 'answer', mac: to.mac }))
      })
    }
  }

  #carry(from: Machine, to: Machine, deliver: () => void): void {
    if (from.side !== to.side || below(this.random, 100) < this.lossPercent) return
    this.#inFlight.push(deliver)
  }
}
