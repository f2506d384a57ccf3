// Completes package-lock.json after `npm install --package-lock-only`. Run this script whenever a
// dependency changes.
//
// Packages with native code (biome, msgpackr's extractor) list one optional package for each
// platform. A registry mirror may lack the packages for platforms that Skep does not support. npm
// then omits them from the lock file, and `npm ci` rejects the lock file as incomplete. To skip
// such a package, npm needs only its platform and version, which this script takes from the
// package's name and from the entry that depends on it.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

interface Entry {
  readonly version?: string
  readonly cpu?: readonly string[]
  readonly os?: readonly string[]
  readonly optional?: boolean
  readonly dev?: boolean
  readonly optionalDependencies?: Readonly<Record<string, string>>
}

interface Lock {
  readonly packages: Record<string, Entry>
}

const path = join(import.meta.dirname, '../../package-lock.json')
const platformPattern = /-(android|darwin|freebsd|linux|openbsd|netbsd|sunos|win32)-(\w+?)(-musl)?$/

/**
 * Returns entries for the optional dependencies that are missing from the lock file, keyed by their
 * path.
 */
function missingEntries(lock: Lock): Map<string, Entry> {
  const missing = new Map<string, Entry>()
  for (const entry of Object.values(lock.packages)) {
    for (const [name, version] of Object.entries(entry.optionalDependencies ?? {})) {
      const place = `node_modules/${name}`
      const platform = platformPattern.exec(name)
      if (lock.packages[place] !== undefined || platform === null) continue
      const [, os = '', cpu = ''] = platform
      const dev = entry.dev === true ? { dev: true } : {}
      missing.set(place, { version, cpu: [cpu], ...dev, optional: true, os: [os] })
    }
  }
  return missing
}

const lock = JSON.parse(readFileSync(path, 'utf8')) as Lock
const missing = missingEntries(lock)
// The entries are sorted as npm sorts them (the root first, then by localeCompare), which keeps
// diffs small.
const packages = Object.entries({ ...lock.packages, ...Object.fromEntries(missing) })
packages.sort(([a], [b]) => a.localeCompare(b, 'en'))
writeFileSync(
  path,
  `${JSON.stringify({ ...lock, packages: Object.fromEntries(packages) }, null, 2)}\n`,
)
console.log(`lock: added ${missing.size} entries for other platforms`)
