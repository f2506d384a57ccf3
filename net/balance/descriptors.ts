// Limits the number of connections according to the process's limit on open file descriptors. Each
// connection needs two descriptors, and some descriptors are reserved for the rest of the agent.
// When the limit is reached, new clients are rejected immediately, so that they can try another
// node instead of waiting.

import { readFileSync } from 'node:fs'

/**
 * The maximum number of descriptors that are reserved for logs, peers, the container engine and DNS
 * servers.
 */
const reserveMax = 1_000
const reserveShare = 0.25
const perConnection = 2

export class Descriptors {
  readonly connectionsMax: number
  /**
   * The memory that holds the count of used descriptors. Another thread can use it to share the
   * same limit.
   */
  readonly shared: SharedArrayBuffer
  readonly #connections: Int32Array

  constructor(limit = openFilesMax(), shared = new SharedArrayBuffer(4)) {
    const reserve = Math.min(reserveMax, limit * reserveShare)
    this.connectionsMax = Math.floor((limit - reserve) / perConnection)
    this.shared = shared
    this.#connections = new Int32Array(shared)
  }

  /** Reserves the descriptors for one connection. Returns false if the budget is used up. */
  take(): boolean {
    if (Atomics.add(this.#connections, 0, 1) < this.connectionsMax) return true
    this.release()
    return false
  }

  release(): void {
    Atomics.sub(this.#connections, 0, 1)
  }
}

/** Returns the soft limit on open files. Node raises it to the hard limit at startup. */
export function openFilesMax(): number {
  const line = /^Max open files\s+(\d+)/m.exec(readFileSync('/proc/self/limits', 'utf8'))
  return Number(line?.[1] ?? 1_024)
}
