// Standard input of containers that a client attaches to before their start, and who still reads what a
// container writes.

import { closeSync } from 'node:fs'
import type { Socket } from 'node:net'
import { openPipe } from '../../../net/linux/spawn.ts'
import { writePipe } from '../../base/sockets.ts'
import type { Containers } from '../../containers/runtime/containers.ts'

/** Pipes for containers that have not been started yet, by their ids. */
export interface AttachPipes {
  /** The other end is for the client who has come first. */
  readonly hold: (id: string) => Socket | undefined
  /** For the start: its standard input, the caller's to close. */
  readonly take: (id: string) => number | undefined
  readonly close: (fd: number) => void
  /** Somebody reads what the container says, until this resolves. */
  readonly read: (id: string, reading: Promise<unknown>) => void
  /** Resolves when all who read it have read it to its end. */
  readonly settled: (id: string) => Promise<unknown>
}

export function createAttachPipes(containers: Pick<Containers, 'listen'>): AttachPipes {
  const held = new Map<string, number>()
  const readings = new Map<string, Set<Promise<unknown>>>()
  const take = (id: string): number | undefined => {
    const fd = held.get(id)
    held.delete(id)
    return fd
  }
  containers.listen(({ type, container }) => {
    const fd = type === 'removed' ? take(container.config.id) : undefined
    if (fd !== undefined) closeSync(fd)
  })
  return {
    take,
    close: closeSync,
    read: (id, reading) => {
      const all = readings.get(id) ?? new Set()
      readings.set(id, all.add(reading))
      const forget = (): void => {
        all.delete(reading)
        if (all.size === 0) readings.delete(id)
      }
      reading.then(forget, forget)
    },
    settled: (id) => Promise.allSettled(readings.get(id) ?? []),
    hold: (id) => {
      if (held.has(id)) return undefined
      const { read, write } = openPipe()
      held.set(id, read)
      return writePipe(write)
    },
  }
}
