// The journal and the digest of a copy's rounds are valid for one list of volumes. When a group gains
// or loses a volume, this file finishes and checks the last round of the old list, and moves the
// result into the record of each volume. Every step can be repeated after an interruption.

import { mkdir, readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { equal } from '../../../core/base/equal.ts'
import type { VolumeGroupId } from '../../../core/base/id.ts'
import { recordAfterRegroup, recordFor } from '../../../core/machine/volume/order-steps.ts'
import type { GroupOrder } from '../../../core/object/volume/storage-order.ts'
import { removeAll } from '../../base/large-directories.ts'
import { realDisk } from '../../storage/disk.ts'
import { replaceFile } from '../../storage/files.ts'
import { finishRound, savedState } from '../sync/rounds.ts'
import type { CopiesContext } from './copies-context.ts'

/** Returns the state directory of the rounds that the node receives for a group. */
export function receivedDirectory({ directory }: CopiesContext, id: VolumeGroupId): string {
  return join(directory, id, 'received')
}

/** Records the volumes of the following rounds. */
export function noteMembers(
  context: CopiesContext,
  { id, names }: GroupOrder,
  signal: AbortSignal,
): Promise<void> {
  const directory = receivedDirectory(context, id)
  const [path, text] = [join(directory, 'members'), names.join('\0')]
  return context.queues.regroups.run(async () => {
    if ((await readFile(path, 'utf8').catch(() => undefined)) === text) return
    await mkdir(directory, { recursive: true, mode: 0o700 })
    await replaceFile(realDisk, path, Buffer.from(text))
  }, signal)
}

/** Ends the earlier rounds of the order's volumes, if those had another group or other members. */
export async function regroup(
  context: CopiesContext,
  order: GroupOrder,
  signal: AbortSignal,
): Promise<void> {
  const { records, queues } = context
  const ids = order.names
    .flatMap((name) => records.all.get(name) ?? [])
    .filter((record) => recordFor(order, record)?.groupId === order.id)
    .map(({ groupId }) => groupId)
  for (const id of new Set([order.id, ...ids])) {
    await queues.regroups.run(async () => {
      const names = await membersOf(context, id)
      if (names === undefined) return
      // If the rounds of another group no longer include these volumes, they may be in progress.
      const isOutdated =
        id === order.id
          ? !equal(names, order.names)
          : names.some((name) => order.names.includes(name))
      if (isOutdated) await endRounds(context, { id, names }, signal)
    }, signal)
  }
}

async function membersOf(
  context: CopiesContext,
  id: VolumeGroupId,
): Promise<readonly string[] | undefined> {
  const directory = receivedDirectory(context, id)
  const files = await readdir(directory).catch((): string[] => [])
  if (files.length === 0) return undefined
  if (files.includes('members'))
    return (await readFile(join(directory, 'members'), 'utf8')).split('\0')
  // Agents before 0.4.0 wrote no list, and reset their rounds whenever the members changed.
  return [...context.records.all]
    .flatMap(([name, each]) => (each.groupId === id ? name : []))
    .sort()
}

async function endRounds(
  context: CopiesContext,
  { id, names }: Pick<GroupOrder, 'id' | 'names'>,
  signal: AbortSignal,
): Promise<void> {
  const { access, records } = context
  const stateDirectory = receivedDirectory(context, id)
  const state = await access
    .open(names, (directories) => finishRound({ directories, stateDirectory, signal }), signal)
    // The loss of one volume prevents the check, but does not make the other volumes unusable.
    .catch(() => savedState(stateDirectory, signal))
  for (const name of names) {
    const record = records.all.get(name)
    if (record?.groupId === id)
      await records.save([name], recordAfterRegroup(record, state), signal)
  }
  await removeAll(stateDirectory)
}
