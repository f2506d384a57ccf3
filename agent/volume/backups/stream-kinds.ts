// Names the streams of backups. This file is always loaded, because managers relay these streams.

import { CodedError } from '../../../core/base/error.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { field, id } from '../../../net/wire/check.ts'

/** Carries a manager's request (backup-stream.ts). */
export const backupKind = 'volume.backup'
/** Gives access to a backup directory (../stores/directory-streams.ts). */
export const directoryKind = 'volume.directory'

/** Throws unless the peer is the node that the header of a directory stream names. */
export async function checkDirectoryUser(peer: MemberPeer, header: unknown): Promise<void> {
  if (field('header', 'fromId', id)(header) === peer.nodeId) return
  throw new CodedError('permission-denied', 'a node cannot use a directory as another node')
}
