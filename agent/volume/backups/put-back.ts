// Restores data that was set aside, which includes the undo of a restore. Data that returns to its own
// volume as a whole is moved, so it needs no space. Any other restore copies it and leaves it unchanged.

import { present } from '../../../core/base/assert.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { printableJson } from '../../../core/base/text.ts'
import type { DataIdentity } from '../../../core/object/volume/data-identity.ts'
import { isSelected } from '../../../core/object/volume/selected-paths.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import { formatNames } from '../../../core/status/wording.ts'
import type { KeptData, VolumeAccess } from '../contracts.ts'
import { runTransfer } from '../files/transfers.ts'
import {
  announceRestore,
  identifyExchange,
  inspectDestination,
  type RestoreParts,
} from './destination.ts'
import type { BackupClient, BackupRequest } from './messages.ts'

type Kept = Pick<KeptData, 'name' | 'from'> & Partial<KeptData>

export async function putBack(
  parts: RestoreParts,
  request: BackupRequest,
  client: BackupClient,
): Promise<void> {
  const { access, staging } = parts
  const { send, signal } = client
  const kept = findKept(access, request)
  await checkKept(access, kept, request.paths, signal)
  const paths = request.paths ?? kept.paths
  const destination = await inspectDestination(parts, { ...request, ...defined({ paths }) }, client)
  const { name } = destination
  const origin = kept.from === name ? (kept.identity ?? 'current') : 'foreign'
  const incomingBytes = await access.weigh(kept.name, signal)
  const identify = (): Promise<DataIdentity> =>
    identifyExchange(destination, { origin, incomingBytes })
  const copy = ([from = '', to = '']: readonly string[]): Promise<void> =>
    runTransfer({ type: 'copy', from, to, paths }, signal)
  const fill = async (staged: string): Promise<void> => {
    await access.open([kept.name, staged], copy, signal)
    await send({ Status: 'Replacing the files' })
  }
  await send({ Status: 'Restoring' })
  const aside =
    kept.from === name && request.paths === undefined
      ? await staging.swapIn(name, kept.name, { ...destination, identify })
      : await staging.replace(name, { ...destination, identify, fill })
  await announceRestore(destination, { source: describeVolume(kept.name), paths, aside })
}

function findKept(access: VolumeAccess, { backups, source }: BackupRequest): Kept {
  if (source?.type === 'set-aside') {
    return access.keptOf(source.from).find(({ name }) => name === source.name) ?? source
  }
  const { name } = present(backups[0], 'the volume of a request')
  // Released agents mark nothing as superseded, so only the dates in the names give their order.
  const all = access.keptOf(name).toSorted((a, b) => (a.name < b.name ? 1 : -1))
  const last = all.find(({ cause, isSuperseded }) => cause === 'restored' && !isSuperseded)
  if (last !== undefined) return last
  const remedy =
    all[0] === undefined
      ? `"agent volume backups ${shellWord(name)}" lists its backups`
      : `to use other data that was set aside, run "agent volume restore --from ${shellWord(all[0].name)} ${shellWord(name)}"`
  const text = `${describeVolume(name)} has no restore to undo: it was not restored, it had no files before, or those files were deleted; ${remedy}`
  throw new CodedError('not-found', text)
}

async function checkKept(
  access: VolumeAccess,
  kept: Kept,
  paths: readonly string[] | undefined,
  signal: AbortSignal,
): Promise<void> {
  const subject = describeVolume(kept.name)
  const content = await access.inspect(kept.name, signal)
  if (
    content !== 'filled' &&
    (content !== 'empty' || kept.weightBytes !== 0 || kept.paths === undefined)
  ) {
    const text = `${subject} no longer has the files that were set aside; check that its disk is mounted, or restore a backup`
    throw new CodedError('not-found', text)
  }
  const [user] = await access.users([kept.name], signal)
  if (user !== undefined) {
    throw new CodedError('conflict', `container ${user} uses ${subject}; remove that container`)
  }
  if (paths === undefined) return
  if (kept.paths !== undefined && !paths.every((path) => isSelected(path, kept.paths))) {
    const text = `${subject} holds only ${formatNames(kept.paths.map(printableJson))}; select among those paths`
    throw new CodedError('not-found', text)
  }
  await access.open(
    [kept.name],
    ([root = '']) => runTransfer({ type: 'require', root, paths }, signal),
    signal,
  )
}
