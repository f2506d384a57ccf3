// Builds root directories of Debian releases with debootstrap, and caches them for later runs:
//
//   const root = await rootDirectory({ release: 'trixie', packages: ['docker.io', 'curl'] })
//   const lab = await openLab({ hosts: 2, root })     // test/support/lab.ts: machines of that release
//   const engine = await startEngine(lab.host(0))     // its dockerd, on this machine's kernel
//   lab.close()                                       // removes everything except the root directory
//
// Each lab host writes to its own overlay, and other users of a root directory must not modify it.
// Each set of packages has a separate directory. A directory is rebuilt after two weeks to pick up
// package updates, and is removed after two weeks without use. `make clean` removes all of them.

import { createHash } from 'node:crypto'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statfsSync,
  statSync,
  utimesSync,
} from 'node:fs'
import { join } from 'node:path'
import { run } from '../process.ts'
import { cacheDirectory, installMissing } from './packages.ts'

export interface RootDirectoryPlan {
  /** The Debian code name of the release, such as trixie. */
  readonly release: string
  readonly packages: readonly string[]
  /**
   * The path of an existing root directory of the same release. The packages are installed into a
   * copy of it.
   */
  readonly base?: string
}

const rootDirectories = join(cacheDirectory, 'root-folders')
const buildScript = join(import.meta.dirname, 'root-directory.sh')
const buildTimeoutMs = 20 * 60_000
/**
 * The free disk space that a build requires. It is twice the size of the largest root directory,
 * because one directory may be built from a copy of another.
 */
const freeBytesMin = 3e9
const ageMsMax = 14 * 24 * 3_600_000

/**
 * Returns the path of the root directory, and builds it if necessary, which takes minutes. Requires
 * root. If the build fails, throws an error with the output of debootstrap or apt, and caches
 * nothing.
 */
export async function rootDirectory(
  plan: RootDirectoryPlan,
  say: (line: string) => void = console.error,
): Promise<string> {
  if (process.getuid?.() !== 0) throw new Error('building a root directory requires root')
  const packages = [...new Set(plan.packages)].sort()
  const made = createHash('sha256').update(readFileSync(buildScript)).update(packages.join(' '))
  if (plan.base !== undefined) made.update(plan.base)
  const key = made.digest('hex').slice(0, 12)
  const period = Math.floor(Date.now() / ageMsMax)
  const path = join(rootDirectories, `${plan.release}-${key}-${period}`)
  if (!existsSync(path)) {
    prepareDirectory(rootDirectories)
    await installMissing(say, [{ program: 'debootstrap', debianPackage: 'debootstrap' }])
    say(
      `building a root directory of Debian ${plan.release} (first run only): ${packages.join(', ')}`,
    )
    const ended = await run(
      'flock',
      [
        ...[`${path}.lock`, 'unshare', '--mount', '--pid', '--fork', '--kill-child'],
        ...['--propagation', 'private', '--', 'bash', buildScript, path, plan.release],
        plan.base ?? '',
        ...packages,
      ],
      { timeoutMs: buildTimeoutMs },
    )
    if (ended.code !== 0 || !existsSync(path)) {
      const why = ended.timedOut ? 'the build timed out' : `${ended.stderr}${ended.stdout}`.trim()
      throw new Error(`the root directory of Debian ${plan.release} cannot be built: ${why}`)
    }
  }
  const now = new Date()
  // prepareDirectory treats the modification time as the time of last use.
  utimesSync(path, now, now)
  return path
}

/**
 * Prepares a cache directory for a build: removes the entries that were not used recently, and
 * checks the free space.
 */
export function prepareDirectory(directory: string): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  for (const name of readdirSync(directory)) {
    const path = join(directory, name)
    // Another process may have removed the entry in the meantime.
    const usedAtMs = statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Date.now()
    if (Date.now() - usedAtMs > ageMsMax) rmSync(path, { recursive: true, force: true })
  }
  const { bavail, bsize } = statfsSync(directory)
  if (bavail * bsize >= freeBytesMin) return
  const [free, needed] = [bavail * bsize, freeBytesMin].map((bytes) => (bytes / 1e9).toFixed(1))
  throw new Error(
    `${directory} has ${free} GB free, but ${needed} GB are needed; free some space, or set SKEP_CACHE to another directory`,
  )
}
