// Gives agent/containers/volume-keeper.ts access to the named volumes of the embedded runtime.

import { CodedError } from '../../../core/base/error.ts'
import { boundDevice, isRemoteVolume, ownLabelOf } from '../../../core/object/volume/volume.ts'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'
import type { Clock } from '../../base/clock.ts'
import type { FoundVolume, VolumeSource } from '../volume-keeper.ts'
import { hasOptions } from './drivers/volume-options.ts'
import type { Runtime } from './runtime.ts'

export function namedVolumesOf(
  { volumes, containers }: Runtime,
  clock: Pick<Clock, 'nowMs'>,
): VolumeSource {
  const found = (name: string): FoundVolume => {
    const { options = {}, labels = {} } = volumes.find(name) ?? {}
    if (isRemoteVolume({ driver: 'local', options })) return { name, isRemote: true }
    const home = volumes.homeOf(name)
    return hasOptions(options)
      ? { name, home, ...ownLabelOf(labels), ...boundDevice(options) }
      : { name, home, ...ownLabelOf(labels), directory: volumes.directoryOf(name) }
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
    make: async ({ name, volume: { labels = {}, driver } = {} }) => {
      const createdAtMs = clock.nowMs()
      const options = driver?.options ?? {}
      await volumes.ensure({ name, createdAtMs, labels, options, isAnonymous: false })
      return found(name)
    },
    remove: async (name) => {
      const users = containers.usersOf(name)
      if (users.length === 0) return await volumes.remove(name)
      throw new CodedError('conflict', `remove ${name}: volume is in use - [${users.join(', ')}]`)
    },
  }
}
