// Creates the temporary files in which `image push` keeps an archive or a layer.

import { rmSync } from 'node:fs'
import { mkdtemp, open } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { removeOnCancel } from '../cli/process-io.ts'
import { openUnnamed, type UnnamedFile } from '../containers/images/spool.ts'

/** Creates an empty file, which disappears when it is closed or the user cancels the command. */
export async function openTemporary(): Promise<UnnamedFile> {
  if (process.platform === 'linux') return openUnnamed(tmpdir())
  // Only Linux can open a file again after its name has been removed.
  const directory = await mkdtemp(join(tmpdir(), 'skep-'))
  const remove = (): void => rmSync(directory, { recursive: true, force: true, maxRetries: 3 })
  const release = removeOnCancel(remove)
  const path = join(directory, 'archive')
  const file = await open(path, 'wx+', 0o600)
  // If the removal fails, it is repeated when the process exits.
  const close = (): void =>
    void file
      .close()
      .then(remove)
      .then(release, () => undefined)
  return { file, path, close }
}
