// The limits and file names that all stores share.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { makeRandomBytes } from '../../../net/secure/crypto.ts'
import type { Store, StoredFile } from '../contracts.ts'

/** The limit for one read or write. Restic's largest packs have a little more than 128 MiB. */
export const fileBytesMax: number = 160 * 1024 * 1024
/** The limit for one listing, which corresponds to 8 TB in packs of the usual size. */
export const filesMax = 500_000
/** The limit for the levels of a file's name. A repository has three, as in data/3f/3f2a…. */
export const depthMax = 4
/** A connection is abandoned if a request is pending and no data has moved for this long. */
export const silenceMsMax: number = 5 * 60_000
/** The delays between the attempts of a request, which outlast the restart of a server. */
export const retryDelaysMs = [250, 1000, 2000, 4000, 8000, 15_000]

const abandonedMs = 24 * 3_600_000

export interface ListedFile extends StoredFile {
  readonly modifiedMs: number
}

/** Joins the parts of a path. Throws `invalid-argument` if the result could leave `root`. */
export function pathBelow(root: string, ...names: readonly string[]): string {
  const path = names.filter((name) => name !== '').join('/')
  if (path.split('/').some((part) => /^\.{0,2}$|\0/.test(part))) {
    throw new CodedError('invalid-argument', `${JSON.stringify(path)} is not a valid file name`)
  }
  return root === '' ? path : `${root}/${path}`
}

/** Returns the name under which a file is written before it is renamed. Restic ignores the name. */
export function temporaryNameOf(path: string): string {
  return `${path}-tmp-${Buffer.from(makeRandomBytes(8)).toString('hex')}`
}

/**
 * Omits temporary files from a listing, and removes those that an interrupted write has left. The
 * age of a file is measured against the newest file, so that only the store's clock matters.
 */
export async function withoutTemporaryFiles(
  files: readonly ListedFile[],
  remove: Store['remove'],
): Promise<readonly StoredFile[]> {
  const newestMs = files.reduce((ms, file) => Math.max(ms, file.modifiedMs), 0)
  const complete: StoredFile[] = []
  for (const { name, sizeBytes, modifiedMs } of files) {
    if (!/-tmp-[\da-f]{16}$/.test(name))
      complete.push({
        name,
        sizeBytes,
        modifiedMs: modifiedMs >= 1 ? Math.floor(modifiedMs) : undefined,
      })
    else if (modifiedMs < newestMs - abandonedMs) await remove(name).catch(() => undefined)
  }
  return complete
}

export function tooLargeFile(path: string): CodedError {
  return new CodedError('too-large', `${path} is larger than the limit of ${fileBytesMax} bytes`)
}

export function tooManyFiles(path: string): CodedError {
  return new CodedError('too-large', `${path} has more than the limit of ${filesMax} files`)
}

export function ignoreAbsent(error: unknown): undefined {
  if (!hasCode(error, 'not-found')) throw error
}
