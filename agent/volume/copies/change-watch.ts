// Detects the first change in a tree of directories, so that an unchanged volume costs nothing. The
// watches are removed at the first event, so a busy volume costs nothing either. Writes through
// mmap cause no event, and the caller must therefore still read the volume from time to time.

import { watch } from 'node:fs'
import { opendir } from 'node:fs/promises'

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
  const paths = [...roots]
  try {
    for (const path of paths) {
      if (signal.aborted) return
      // The watch precedes the listing, so that no new subdirectory is missed.
      watchers.push(watch(path, { persistent: false }, onChange).on('error', onChange))
      for await (const entry of await opendir(path, { bufferSize: 256 })) {
        if (entry.isDirectory()) paths.push(`${path}/${entry.name}`)
        if (signal.aborted || paths.length > directoriesMax) return onChange()
      }
    }
  } catch {
    onChange()
  }
}
