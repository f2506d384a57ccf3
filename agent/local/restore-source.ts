// Reads a backup of the cluster state from a backup target, for `agent restore --target`. The
// command reads the target itself, because the machine has no cluster yet. A directory is therefore
// always a local directory, even if the target names a node.

import { hostname } from 'node:os'
import { CodedError } from '../../core/base/error.ts'
import { formatTime } from '../../core/base/time.ts'
import { describeTarget, parseTarget } from '../../core/object/storage/backup-target.ts'
import { stateRepository } from '../../core/object/storage/state-backup.ts'
import { systemClock as clock } from '../base/clock.ts'
import { attempt, type CommandContext } from '../cli/command.ts'
import type { RepositoryAccess } from '../volume/restic/repository.ts'
import { dump } from '../volume/restic/restore.ts'
import { findSnapshot, listSnapshots, type Snapshot } from '../volume/restic/snapshots.ts'
import { openStore } from '../volume/stores/open-store.ts'

const targetBytesMax = 64 * 1024

/** Returns the backup file that the argument names, or else the newest one. */
export function readStoredBackup(call: CommandContext): Promise<Uint8Array> {
  return withBackups(call, async (access, snapshots) => {
    const snapshot = findSnapshot(snapshots, call.args[0])
    const chunks: Buffer[] = []
    const write = (bytes: Uint8Array): void => void chunks.push(Buffer.from(bytes))
    await dump({ access, snapshotId: snapshot.id, write })
    call.io.stdout.write(`Read the backup ${describeSnapshot(snapshot)}.\n`)
    return Buffer.concat(chunks)
  })
}

export function listStoredBackups(call: CommandContext): Promise<undefined> {
  return withBackups(call, async (_access, snapshots) => {
    for (const snapshot of snapshots) call.io.stdout.write(`${describeSnapshot(snapshot)}\n`)
    return undefined
  })
}

async function withBackups<T>(
  { flags, io }: CommandContext,
  work: (access: RepositoryAccess, snapshots: readonly Snapshot[]) => Promise<T>,
): Promise<T> {
  const path = flags.text('target')
  const secret = await io.readFile(path, targetBytesMax)
  const target = await attempt(`${path} is not a valid backup target`, async () =>
    parseTarget(secret),
  )
  const store = openStore(target, stateRepository)
  const access = {
    store,
    password: target.password,
    nodeId: 'restore',
    hostname: hostname(),
    clock,
  }
  try {
    const snapshots = await listSnapshots(access)
    if (snapshots.length > 0) return await work(access, snapshots)
    const text = `${describeTarget(target)} contains no backup of the cluster state: check RESTIC_REPOSITORY in ${path}`
    throw new CodedError('not-found', text)
  } finally {
    await store.close()
  }
}

function describeSnapshot({ id, timeMs }: Snapshot): string {
  return `${id.slice(0, 8)} of ${formatTime(timeMs).slice(0, 19).replace('T', ' ')} UTC`
}
