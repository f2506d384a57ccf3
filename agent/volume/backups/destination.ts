// The volume that a restore or an undo changes. This file has the steps that do not depend on where the
// files come from.

import { present } from '../../../core/base/assert.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { printableJson } from '../../../core/base/text.ts'
import { volumeCommand } from '../../../core/object/volume/backup-commands.ts'
import type { DataIdentity } from '../../../core/object/volume/data-identity.ts'
import { lossTexts } from '../../../core/object/volume/data-report.ts'
import { exchangedIdentity } from '../../../core/object/volume/restored-identity.ts'
import { describeVolume, isDirectoryName } from '../../../core/object/volume/volume.ts'
import { formatNames } from '../../../core/status/wording.ts'
import type { Clock } from '../../base/clock.ts'
import { accessPath } from '../../base/path-process.ts'
import type { VolumeAccess } from '../contracts.ts'
import type { BackupClient, BackupRequest } from './messages.ts'
import type { Exchange, Staging } from './staging.ts'

export interface RestoreParts {
  readonly ownId: NodeId
  readonly access: VolumeAccess
  readonly staging: Staging
  readonly clock: Clock
}

export interface Destination extends BackupClient, Omit<Exchange, 'identify'> {
  readonly parts: RestoreParts
  readonly name: string
  /** True if other nodes may have a volume of this name, because a global service uses it. */
  readonly isPerNode: boolean
  /** The identity that the managers know. */
  readonly known: DataIdentity | undefined
}

/** An exchange renames each entry of the volume's root, which takes minutes for a million entries. */
const quickEntriesMax = 100_000

/** Throws `failed-precondition` if the volume is not a safe place for the requested files. */
export async function inspectDestination(
  parts: RestoreParts,
  { backups, tasks, paths, source }: BackupRequest,
  { send, signal }: BackupClient,
): Promise<Destination> {
  const { name, identity: known } = present(backups[0], 'the volume of a request')
  const content = await parts.access.inspect(name, signal)
  const isIntact = content === 'empty' || content === 'filled'
  // A user may expect the files to be added to a directory such as /home, and not to replace it.
  const isUnrelated = tasks.length === 0 && parts.access.identityOf(name) === undefined
  if (source !== undefined && isDirectoryName(name) && content === 'filled' && isUnrelated) {
    const text = `directory ${name} has files, and no service uses it; restore into a new or empty directory`
    throw new CodedError('failed-precondition', text)
  }
  const loss = parts.access.lossOf(name)
  if (paths !== undefined && loss !== undefined) {
    const text = `${describeVolume(name)} ${lossTexts[loss]}, so single paths cannot be restored into it; restore the whole volume`
    throw new CodedError('failed-precondition', text)
  }
  if (loss === 'unmounted') {
    const Warning = `The disk of ${describeVolume(name)} is not mounted, so the files go to the file system that contains its mount point. A disk that is mounted there later hides them.`
    await send({ Warning })
  }
  const isCrowded = ([root = '']: readonly string[]): Promise<boolean> =>
    accessPath('hasMoreEntries', [root, quickEntriesMax], { signal })
  const isExchangedWhole = content === 'filled' && paths === undefined && tasks.length > 0
  // Files that cannot be read must not prevent their replacement.
  if (isExchangedWhole && (await parts.access.open([name], isCrowded, signal).catch(() => false))) {
    const Warning = `The root of ${describeVolume(name)} has more than ${quickEntriesMax} entries, so its tasks may be stopped for minutes while the files are exchanged. To restore only some files, interrupt this command and use --path.`
    await send({ Warning })
  }
  const isPerNode = tasks.some(({ slot }) => slot === 0)
  return {
    isPerNode,
    parts,
    name,
    known,
    isIntact,
    tasks,
    paths: isIntact ? paths : undefined,
    send,
    signal,
  }
}

/** Returns undefined for files that cannot be read, which must not prevent their replacement. */
export async function weighCurrent({
  parts,
  name,
  isIntact,
  signal,
}: Destination): Promise<number | undefined> {
  return isIntact ? await parts.access.weigh(name, signal).catch(() => undefined) : undefined
}

/** Where the files come from: another volume, the volume's present data, or its earlier data. */
type Origin = 'foreign' | 'current' | DataIdentity

/** The files of another volume become new data, unless they replace only single paths. */
export async function identifyExchange(
  destination: Destination,
  { origin, incomingBytes }: { readonly origin: Origin; readonly incomingBytes: number },
): Promise<DataIdentity> {
  const { parts, name, known, paths } = destination
  const { access, clock, ownId: nodeId } = parts
  const currentBytes = await weighCurrent(destination)
  const current = access.identityOf(name)
  const fresh = { id: Buffer.from(clock.randomBytes(12)).toString('hex') }
  const exchange = { known, current, incomingBytes, currentBytes, nodeId }
  if (origin === 'current' || paths !== undefined) {
    return exchangedIdentity({ ...exchange, data: current ?? known ?? fresh })
  }
  return exchangedIdentity({ ...exchange, data: origin === 'foreign' ? fresh : origin })
}

/** Notifies the copies, the manager and the user that the files have been exchanged. */
export async function announceRestore(
  { parts, name, isPerNode, send, signal }: Destination,
  result: {
    /** Describes where the files came from. */
    readonly source: string
    readonly paths: readonly string[] | undefined
    readonly aside: string | undefined
    readonly backupAt?: string | undefined
  },
): Promise<void> {
  const { source, paths, aside, backupAt } = result
  const isFilled = (await parts.access.inspect(name, signal)) === 'filled'
  const identity = isFilled ? parts.access.identityOf(name) : undefined
  const selection = paths === undefined ? '' : `${formatNames(paths.map(printableJson))} of `
  await send({
    Message: `Restored ${selection}${source} into ${describeVolume(name)}.`,
    Restored: defined({ identity, backupAt }),
  })
  if (aside === undefined) return
  await send({
    Message: `The previous files are now in ${describeVolume(aside)}.`,
    SetAside: aside,
  })
  const undo = volumeCommand('restore --undo', name, isPerNode ? parts.ownId : undefined)
  await send({ Message: `To put them back, run "${undo}".` })
}
