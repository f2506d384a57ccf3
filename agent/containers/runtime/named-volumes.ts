// Gives agent/containers/volume-keeper.ts access to the named volumes of the embedded runtime.

import { dirname } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'
import type { Clock } from '../../base/clock.ts'
import type { FoundVolume, VolumeSource } from '../volume-keeper.ts'
import type { Runtime } from './runtime.ts'

export function namedVolumesOf(
  { volumes, containers }: Runtime,
  clock: Pick<Clock, 'nowMs'>,
): VolumeSource {
  const found = (name: string): FoundVolume => {
    const directory = volumes.directoryOf(name)
    return { name, home: dirname(directory), directory }
  }
  return {
    list: async () =>
      volumes.list().flatMap(({ name, isAnonymous }) => (isAnonymous ? [] : found(name))),
    changes: async function* (signal) {
      const queue = createAsyncQueue({ signal, first: [true], itemsMax: 1, summary: true })
      const stop = volumes.listen(() => queue.push(true))
      try {
        for await (const _ of queue) yield
      } finally {
        stop()
      }
    },
    make: async ({ name, volume: { labels = {} } = {} }) => {
      const createdAtMs = clock.nowMs()
      await volumes.ensure({ name, createdAtMs, labels, options: {}, isAnonymous: false })
      return found(name)
    },
    remove: async (name) => {
      const users = containers.usersOf(name)
      if (users.length === 0) return await volumes.remove(name)
      throw new CodedError('conflict', `remove ${name}: volume is in use - [${users.join(', ')}]`)
    },
  }
}
