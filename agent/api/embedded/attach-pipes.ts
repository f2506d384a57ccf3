// Keeps a container's stdin pipe open when a client attaches before the container has started. This
// file also tracks the clients that are still reading a container's output.

import { closeSync } from 'node:fs'
import type { Socket } from 'node:net'
import { openPipe } from '../../../net/linux/spawn.ts'
import { writePipe } from '../../base/sockets.ts'
import type { Containers } from '../../containers/runtime/containers.ts'

/** The pipes of containers that have not started yet, by container ID. */
export interface AttachPipes {
  /**
   * Creates the container's stdin pipe and returns its write end. Only the first client gets a
   * pipe.
   */
  readonly hold: (id: string) => Socket | undefined
  /**
   * Returns the read end of the pipe, to be used as the container's stdin. The caller must close
   * it.
   */
  readonly take: (id: string) => number | undefined
  readonly close: (fd: number) => void
  /**
   * Records that a client is reading the container's output. The client counts as a reader until
   * the promise `reading` settles.
   */
  readonly read: (id: string, reading: Promise<unknown>) => void
  /** Resolves when all clients have finished reading the container's output. */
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
