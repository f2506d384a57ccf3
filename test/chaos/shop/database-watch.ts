// Counts the containers in which PostgreSQL runs. The test reads the machines' process tables,
// because a task that the cluster lists as stopped could still be writing.

import { readdirSync, readFileSync, readlinkSync } from 'node:fs'
import type { Machine } from '../machine.ts'

const everyMs = 200

export class DatabaseWatch {
  /** The machine of each container, at the moment when the most containers ran. */
  most: readonly string[] = []
  readonly #timer: NodeJS.Timeout

  constructor(machines: readonly Machine[]) {
    let previous = new Map<string, string>()
    this.#timer = setInterval(() => {
      const found = new Map(machines.flatMap(findContainers))
      // A scan is not atomic, so only containers that two scans have found certainly ran together.
      const together = [...found].filter(([namespace]) => previous.has(namespace))
      if (together.length > this.most.length) this.most = together.map(([, name]) => name)
      previous = found
    }, everyMs)
  }

  requireOneWriter(): void {
    const { most } = this
    if (most.length !== 1)
      throw new Error(`PostgreSQL ran in ${most.length} containers at once (${most.join(', ')})`)
  }

  close(): void {
    clearInterval(this.#timer)
  }
}

/** Returns the mount namespace and the machine's name for each process of PostgreSQL. */
function findContainers({ host, name }: Machine): readonly (readonly [string, string])[] {
  const pids = unlessGone(() => readdirSync(host.pathOf('/proc')).filter(Number))
  return pids.flatMap((pid) =>
    unlessGone(() => {
      const path = host.pathOf(`/proc/${pid}`)
      if (readFileSync(`${path}/comm`, 'utf8') !== 'postgres\n') return []
      return [[readlinkSync(`${path}/ns/mnt`), name] as const]
    }),
  )
}

/** A process can end and a machine can lose power at any time. */
function unlessGone<T>(list: () => readonly T[]): readonly T[] {
  try {
    return list()
  } catch {
    return []
  }
}
