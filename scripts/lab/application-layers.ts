// Builds image layers of real applications from Debian's packages, and caches them for later runs.
// applications/build.sh describes the files, and test/support/images/applications.ts turns them
// into images. The layers are rebuilt when a file in applications/ changes. `make clean` removes
// them.

import { createHash } from 'node:crypto'
import { existsSync, readdirSync, readFileSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../process.ts'
import { cacheDirectory } from './packages.ts'
import { prepareDirectory } from './root-directory.ts'

const sources = join(import.meta.dirname, 'applications')
const builds = join(cacheDirectory, 'applications')
/** The build downloads about 100 MB, which can take this long on a slow connection. */
const buildTimeoutMs = 15 * 60_000

/**
 * Returns the directory of the layers, and builds it if necessary. Requires root on Debian. If the
 * build fails, throws an error with its output, and caches nothing.
 */
export async function applicationLayers(): Promise<string> {
  if (process.getuid?.() !== 0) throw new Error('building the application images requires root')
  const hash = createHash('sha256').update(readFileSync('/etc/os-release'))
  for (const name of readdirSync(sources).sort()) hash.update(readFileSync(join(sources, name)))
  const path = join(builds, hash.digest('hex').slice(0, 12))
  if (!existsSync(path)) {
    prepareDirectory(builds)
    const command = [`${path}.lock`, 'bash', join(sources, 'build.sh'), path]
    const ended = await run('flock', command, { timeoutMs: buildTimeoutMs })
    if (ended.code !== 0) {
      const why = ended.timedOut ? 'the build timed out' : ended.stderr.trim()
      throw new Error(`the application images cannot be built: ${why}`)
    }
  }
  const now = new Date()
  // prepareDirectory treats the modification time as the time of last use.
  utimesSync(path, now, now)
  return path
}
