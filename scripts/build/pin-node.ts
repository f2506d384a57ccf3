// Pins a different Node version, which also updates OpenSSL and nghttp2. Run `make node
// VERSION=26.11.0`, then `make test`.
//
// The version appears in package.json once for each architecture, and again with its digests in the
// lock file. Only these lines change, and no other package is resolved again. `engines` stays, because
// it names the oldest Node that runs the client.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Architecture, architectures, must } from './node-binary.ts'

/** The content of package.json, or one entry of the lock file. */
interface Manifest {
  readonly version?: string
  readonly integrity?: string
  readonly optionalDependencies?: Readonly<Record<string, string>>
}

export interface PackageFiles {
  readonly manifest: Manifest
  readonly lock: { readonly packages: Readonly<Record<string, Manifest>> }
}

export interface NodePin {
  readonly version: string
  /** Returns the digest in the registry's format, "sha512-...". */
  readonly integrity: (arch: Architecture) => string
}

const root = join(import.meta.dirname, '../..')
const paths = { manifest: join(root, 'package.json'), lock: join(root, 'package-lock.json') }

export function readPackageFiles(): PackageFiles {
  const read = (path: string) => JSON.parse(readFileSync(path, 'utf8'))
  return { manifest: read(paths.manifest), lock: read(paths.lock) }
}

/** Returns both files with every Node version replaced by the pinned version. */
export function withNode({ manifest, lock }: PackageFiles, pin: NodePin): PackageFiles {
  const { version } = pin
  const named = (entry: Manifest = {}): Manifest => ({
    ...entry,
    optionalDependencies: {
      ...entry.optionalDependencies,
      ...Object.fromEntries(architectures.map((arch) => [`node-linux-${arch}`, version])),
    },
  })
  const entries = architectures.map((arch) => {
    const place = `node_modules/node-linux-${arch}`
    return [place, { ...lock.packages[place], version, integrity: pin.integrity(arch) }]
  })
  const packages = {
    ...lock.packages,
    '': named(lock.packages['']),
    ...Object.fromEntries(entries),
  }
  return { manifest: named(manifest), lock: { ...lock, packages } }
}

/**
 * Pins the version. Throws without changing anything unless the registry has the version for all
 * architectures.
 */
async function pinNode(version: string): Promise<void> {
  if (!/^\d+\.\d+\.\d+$/.test(version)) {
    throw new Error(
      `${JSON.stringify(version)} is not a version number; use for example: make node VERSION=26.11.0`,
    )
  }
  const digests = new Map<Architecture, string>()
  for (const arch of architectures) {
    const spec = `node-linux-${arch}@${version}`
    const digest = (await must('npm', ['view', spec, 'dist.integrity'])).trim()
    if (!digest.startsWith('sha512-')) throw new Error(`the npm registry does not have ${spec}`)
    digests.set(arch, digest)
  }
  const integrity = (arch: Architecture): string => digests.get(arch) ?? ''
  const files = withNode(readPackageFiles(), { version, integrity })
  for (const name of ['manifest', 'lock'] as const) {
    writeFileSync(paths[name], `${JSON.stringify(files[name], null, 2)}\n`)
  }
  console.log(`node: pinned ${version}; run "make test" to install and test it`)
}

if (import.meta.main) {
  await pinNode(process.argv[2] ?? '').catch((error: Error) => {
    console.error(`node: ${error.message}`)
    process.exitCode = 1
  })
}
