// Opens one repository of a backup target. A store connects when it is first used.

import type { Duplex } from 'node:stream'
import type { BackupTarget } from '../../../core/object/volume/backup-target.ts'
import { type Clock, systemClock } from '../../base/clock.ts'
import type { DirectStore, Store } from '../contracts.ts'
import { openDirectoryStore } from './directory-store.ts'
import { openRemoteStore } from './remote-store.ts'
import { S3Store } from './s3-store.ts'
import { openSftpStore } from './sftp-reconnect.ts'
import { watchStore } from './slow-target.ts'

export interface StoreOptions {
  /** The stream to the node that serves the target. Several stores may share a stream. */
  readonly stream?: Duplex | undefined
  readonly clock?: Clock
  /** Is called when a request has waited for several seconds. */
  readonly onSlow?: () => void
}

export function openStore(
  target: Pick<BackupTarget, 'location'>,
  repository: string,
  options: StoreOptions = {},
): Store {
  const { stream, clock = systemClock, onSlow } = options
  const store =
    stream === undefined
      ? openDirectStore(target, repository, clock)
      : openRemoteStore(
          { stream, node: target.location.node ?? 'the other node' },
          repository,
          clock,
        )
  return onSlow === undefined ? store : watchStore(store, clock, onSlow)
}

export function openDirectStore(
  { location }: Pick<BackupTarget, 'location'>,
  repository: string,
  clock: Clock,
): DirectStore {
  switch (location.type) {
    case 'directory':
      return openDirectoryStore(location.path, repository)
    case 'sftp':
      return openSftpStore(location, repository, clock)
    case 's3':
      return new S3Store(location, repository, clock)
  }
}
