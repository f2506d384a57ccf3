// Root folders of Debian releases, built with debootstrap and kept for the next run:
//
//   const root = await rootDirectory({ release: 'trixie', packages: ['docker.io', 'curl'] })
//   const lab = await openLab({ hosts: 2, root })     // test/support/lab.ts: machines of that release
//   const engine = await startEngine(lab.host(0))     // its dockerd, on this machine's kernel
//   lab.close()                                       // ends and removes all but the folder
//
// Hosts of a lab write to a layer of their own; whoever else uses a folder must not change it.
// Other packages make another folder. One is built anew after two weeks, for releases move on, and
// removed when nobody has asked for it for as long. `make clean` removes them all.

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
  /** Debian's name of it, as trixie. */
  readonly release: string
  readonly packages: readonly string[]
  /** Path of another one of that release, which has other packages already: a copy is built on. */
  readonly base?: string
}

const rootDirectories = join(cacheDirectory, 'root-folders')
const buildScript = join(import.meta.dirname, 'root-directory.sh')
const buildTimeoutMs = 20 * 60_000
/** The largest one, twice: it may be built on a copy of another. */
const freeBytesMin = 3e9
const ageMsMax = 14 * 24 * 3_600_000

/**
 * Path of the root folder, after some minutes if it has to be built. Needs root. Throws with what
 * debootstrap or apt said; then nothing is kept.
 */
export async function rootDirectory(
  plan: RootDirectoryPlan,
  say: (line: string) => void = console.error,
): Promise<string> {
  if (process.getuid?.() !== 0) throw new Error('building a root folder needs root')
  const packages = [...new Set(plan.packages)].sort()
  const made = createHash('sha256').update(readFileSync(buildScript)).update(packages.join(' '))
  if (plan.base !== undefined) made.update(plan.base)
  const key = made.digest('hex').slice(0, 12)
  const period = Math.floor(Date.now() / ageMsMax)
  const path = join(rootDirectories, `${plan.release}-${key}-${period}`)
  if (!existsSync(path)) {
    prepareDirectory(rootDirectories)
    await installMissing(say, [{ program: 'debootstrap', debianPackage: 'debootstrap' }])
    say(`building a root folder of Debian ${plan.release}, once: ${packages.join(', ')}`)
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
      const why = ended.timedOut ? 'it took too long' : `${ended.stderr}${ended.stdout}`.trim()
      throw new Error(`the root folder of Debian ${plan.release} cannot be built: ${why}`)
    }
  }
  const now = new Date()
  utimesSync(path, now, now) // Tells prepareDirectory when it was asked for last.
  return path
}

/** A folder of the cache in which something is built: without what nobody has asked for lately, and with room. */
export function prepareDirectory(directory: string): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  for (const name of readdirSync(directory)) {
    const path = join(directory, name)
    // Another process may have removed it by now.
    const usedAtMs = statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Date.now()
    if (Date.now() - usedAtMs > ageMsMax) rmSync(path, { recursive: true, force: true })
  }
  const { bavail, bsize } = statfsSync(directory)
  if (bavail * bsize >= freeBytesMin) return
  const [free, needed] = [bavail * bsize, freeBytesMin].map((bytes) => (bytes / 1e9).toFixed(1))
  throw new Error(
    `${directory} has ${free} GB free of ${needed} that are needed: make room there, or name a folder in SKEP_CACHE`,
  )
}
