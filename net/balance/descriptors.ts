// Descriptors: how many connections this process can have open at once. Each takes two, and the
// agent needs some for everything else; beyond that a client is refused at once, which it can act
// on, instead of being accepted into a process that cannot serve it.

import { readFileSync } from 'node:fs'

/** Kept for logs, peers, the engine, containers' name servers. */
const reserveMax = 1_000
const reserveShare = 0.25
const perConnection = 2

export class Descriptors {
  readonly connectionsMax: number
  /** By this another thread counts with the same places. */
  readonly shared: SharedArrayBuffer
  readonly #connections: Int32Array

  constructor(limit = openFilesMax(), shared = new SharedArrayBuffer(4)) {
    const reserve = Math.min(reserveMax, limit * reserveShare)
    this.connectionsMax = Math.floor((limit - reserve) / perConnection)
    this.shared = shared
    this.#connections = new Int32Array(shared)
  }

  /** Takes the place of one connection; false where there is none. */
  take(): boolean {
    if (Atomics.add(this.#connections, 0, 1) < this.connectionsMax) return true
    this.giveBack()
    return false
  }

  giveBack(): void {
    Atomics.sub(this.#connections, 0, 1)
  }
}

/** The soft limit, which Node has raised to the hard one when it started. */
export function openFilesMax(): number {
  const line = /^Max open files\s+(\d+)/m.exec(readFileSync('/proc/self/limits', 'utf8'))
  return Number(line?.[1] ?? 1_024)
}
