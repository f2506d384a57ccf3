// Finds the directory that holds a volume's files, and checks that the files are the volume's data.

import { CodedError } from '../../../core/base/error.ts'
import { contentOf, type VolumeContent } from '../../../core/object/volume/data-record.ts'
import { lossTexts } from '../../../core/object/volume/data-report.ts'
import { isSystemPath } from '../../../core/object/volume/task-storage.ts'
import { describeVolume, isDirectoryName, pinLabel } from '../../../core/object/volume/volume.ts'
import { inspectDirectory } from '../../containers/volume-directory.ts'
import type { VolumeKeeper } from '../../containers/volume-keeper.ts'

export interface VolumeLocation {
  readonly content: VolumeContent
  /** Present if the directory holds the volume's data. */
  readonly directory?: string
}

export async function locate(
  keeper: VolumeKeeper,
  name: string,
  signal: AbortSignal,
): Promise<VolumeLocation> {
  const found = isDirectoryName(name) ? undefined : await keeper.find(name, signal)
  const hostPath = keeper.hostPathOf(name)
  if (
    found &&
    hostPath === undefined &&
    (await inspectDirectory(found.directory ?? '')).type === 'hidden'
  ) {
    const message = `the agent cannot access the files of volume ${name}, so it cannot copy or back up the volume; use a local volume that has no options or is bound to a directory`
    throw new CodedError('not-supported', message)
  }
  const { record, observed } = await keeper.data.check(name)
  const directory = observed.type === 'seen' ? observed.path : (hostPath ?? '')
  if (hostPath !== undefined && isSystemPath(directory)) {
    const message = `${directory} is a system directory, so it cannot be copied, moved or restored; keep the data in a directory of its own`
    throw new CodedError('invalid-argument', message)
  }
  if (observed.type === 'file') {
    const message = `${hostPath ?? name} is a file, and only directories can be copied, moved or restored; list only directories in the label ${pinLabel}, or replace the file with a config`
    throw new CodedError('not-supported', message)
  }
  if (observed.type === 'unreadable') {
    throw new CodedError(
      'unavailable',
      `${describeVolume(name)} ${lossTexts.unreadable}; repair that disk`,
    )
  }
  const content = contentOf(record, observed)
  if (content === 'absent' || content === 'foreign') return { content }
  return found === undefined && !isDirectoryName(name)
    ? { content: 'absent' }
    : { content, directory }
}

/** Returns the directory with the volume's data. Throws `not-found` if the data is lost. */
export async function requireDirectory(
  keeper: VolumeKeeper,
  name: string,
  signal: AbortSignal,
): Promise<string> {
  const { directory } = await locate(keeper, name, signal)
  if (directory !== undefined) return directory
  const { loss = 'missing' } = keeper.data.records.get(name) ?? {}
  const message = `${describeVolume(name)} ${lossTexts[loss]}; check that its disk is mounted, and see "agent status"`
  throw new CodedError('not-found', message)
}
