// Repeats an SFTP operation on a new connection if the connection drops. A server that was never
// reached, or that is connected but silent, fails the operation immediately.

import { hasCode } from '../../../core/base/error.ts'
import type { SftpLocation } from '../../../core/object/volume/backup-target.ts'
import type { Clock } from '../../base/clock.ts'
import type { DirectStore } from '../contracts.ts'
import { SftpStore } from './sftp-store.ts'
import { retryDelaysMs } from './store-files.ts'

export function openSftpStore(
  location: SftpLocation,
  repository: string,
  clock: Clock,
): DirectStore {
  // File handles belong to one connection, so each connection has its own store.
  let current = new SftpStore(location, repository, clock)
  let wasConnected = false
  const closing = new AbortController()
  const run = async <T>(work: (store: SftpStore) => Promise<T>): Promise<T> => {
    for (let attempt = 0; ; attempt++) {
      const store = current
      try {
        return await work(store)
      } catch (error) {
        wasConnected ||= store.wasConnected
        const delayMs = retryDelaysMs[attempt]
        const hasDropped = wasConnected && store.isClosed && hasCode(error, 'unavailable')
        if (!hasDropped || delayMs === undefined) throw error
        await store.close()
        await clock.sleep(delayMs, closing.signal)
        if (current === store) current = new SftpStore(location, repository, clock)
      }
    }
  }
  return {
    read: (name, range) => run((store) => store.read(name, range)),
    write: (name, contents) => run((store) => store.write(name, contents)),
    list: (directory) => run((store) => store.list(directory)),
    remove: (name) => run((store) => store.remove(name)),
    move: (from, to) => run((store) => store.move(from, to)),
    measure: () => run((store) => store.measure()),
    close: () => {
      closing.abort()
      return current.close()
    },
  }
}
