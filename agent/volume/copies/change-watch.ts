// Detects the first change in a tree of directories, so that an unchanged volume costs nothing. The
// watches are removed at the first event, so a busy volume costs nothing either. Writes through
// mmap cause no event, and the caller must therefore still read the volume from time to time.

import { watch } from 'node:fs'
import { accessPath } from '../../base/path-process.ts'

/** Each watch uses kernel memory and counts toward a limit that containers share. */
const directoriesMax = 2_000

/**
 * Watches the directories and their subdirectories until `changed` is aborted, and aborts it at the
 * first change. A tree that cannot be watched completely counts as changed.
 */
export async function watchForChange(
  roots: readonly string[],
  changed: AbortController,
): Promise<void> {
  const { signal } = changed
  const onChange = (): void => changed.abort()
  const watchers: { readonly close: () => void }[] = []
  signal.addEventListener('abort', () => {
    for (const watcher of watchers) watcher.close()
  })
  try {
    for (const root of roots) {
      const list = (countMax: number): Promise<string[] | undefined> =>
        accessPath('listDirectories', [root, countMax], { signal })
      const paths = await list(directoriesMax - watchers.length)
      if (paths === undefined || signal.aborted) return onChange()
      // The kernel has just looked up these paths, so adding a watch does not wait for the disk.
      for (const path of paths) {
        watchers.push(watch(path, { persistent: false }, onChange).on('error', onChange))
      }
      // A subdirectory that was created before its parent had a watch would be missed.
      if ((await list(paths.length)) === undefined) return onChange()
    }
  } catch {
    onChange()
  }
}
