// Reads a backup of the cluster state from a backup target, for `agent restore --target`. The
// command reads the target itself, because the machine has no cluster yet. A directory is therefore
// always a local directory, even if the target names a node.

import { buffer } from 'node:stream/consumers'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { formatUtc } from '../../core/base/time.ts'
import { describeTarget, parseTarget } from '../../core/object/volume/backup-target.ts'
import { stateRepository } from '../../core/object/volume/state-backup.ts'
import { attempt, type CommandContext } from '../cli/command.ts'
import { writeWarning } from '../cli/messages.ts'
import { writeBackups } from '../cli/volumes/volume-backups.ts'
import { type Catalog, listedBackups, originOf } from '../volume/backups/catalog.ts'
import { Repositories } from '../volume/backups/repositories.ts'
import type { Snapshot } from '../volume/restic/snapshots.ts'

const targetBytesMax = 64 * 1024

/** Returns the backup file that the argument names, or else the newest one. */
export async function readStoredBackup(call: CommandContext): Promise<Uint8Array> {
  const { repositories, catalog } = await openBackups(call)
  const snapshot = await repositories.choose(catalog, call.args[0])
  let bytes = new Uint8Array()
  const readOutput = async (output: AsyncIterable<Uint8Array>): Promise<void> => {
    bytes = await buffer(output)
  }
  await repositories.run({ type: 'download', snapshotId: snapshot.id }, { readOutput })
  call.io.stdout.write(`Read the backup ${describeSnapshot(snapshot)}.\n`)
  return bytes
}

export async function listStoredBackups(call: CommandContext): Promise<undefined> {
  const { catalog } = await openBackups(call)
  if (call.flags.text('format') !== '') return void writeBackups(call, listedBackups(catalog))
  for (const each of catalog.snapshots) {
    call.io.stdout.write(
      `${describeSnapshot(each)} (origin ${originOf(each)}, node ${each.hostname})\n`,
    )
  }
}

/** Throws `not-found` if the target has no backup of the cluster state. */
async function openBackups({
  flags,
  io,
}: CommandContext): Promise<{ readonly repositories: Repositories; readonly catalog: Catalog }> {
  const path = flags.text('target')
  const secret = await io.readFile(path, targetBytesMax)
  const target = await attempt(`${path} is not a valid backup target`, async () =>
    parseTarget(secret),
  )
  const subject = {
    name: stateRepository,
    repository: stateRepository,
    asker: {},
    isExpected: false,
  }
  const repositories = new Repositories({
    input: { target, nodeId: 'restore', subjects: [subject] },
    send: async ({ Message, Warning }) => {
      if (Message !== undefined) io.stdout.write(`${Message}\n`)
      if (Warning !== undefined) writeWarning(io, Warning)
    },
    signal: new AbortController().signal,
  })
  const { type, node, path: directory } = target.location
  // The usual remedies would mislead a user who runs the command on another machine than the backups.
  const elsewhere =
    type === 'directory' && node !== undefined
      ? new CodedError(
          'not-found',
          `${directory} on this machine contains no backup of the cluster state. The backups are stored on ${node}, and this command reads only local directories. If this machine is ${node}, check that the directory's disk is mounted. Otherwise, run it on ${node}, or copy the directory here`,
        )
      : undefined
  const [catalog] = await repositories.list().catch((error: unknown) => {
    throw (hasCode(error, 'failed-precondition') && elsewhere) || error
  })
  if (catalog.snapshots.length + catalog.damagedIds.length > 0) return { repositories, catalog }
  const text = `${describeTarget(target)} contains no backup of the cluster state: check RESTIC_REPOSITORY in ${path}`
  throw elsewhere ?? new CodedError('not-found', text)
}

function describeSnapshot({ id, timeMs }: Snapshot): string {
  return `${id.slice(0, 8)} of ${formatUtc(timeMs)}`
}
