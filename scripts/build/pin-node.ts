// Pins another Node, and with it another OpenSSL and nghttp2: `make node VERSION=26.11.0`, then `make test`.
//
// npm wants the version three times in package.json (one package for each architecture, and `engines`) and again in
// the lock, with the digests. Only these lines change: no other package is looked at anew.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Architecture, architectures, must } from './node-binary.ts'

/** package.json, or an entry of the lock. */
interface Manifest {
  readonly version?: string
  readonly integrity?: string
  readonly engines?: Readonly<Record<string, string>>
  readonly optionalDependencies?: Readonly<Record<string, string>>
}

export interface PackageFiles {
  readonly manifest: Manifest
  readonly lock: { readonly packages: Readonly<Record<string, Manifest>> }
}

export interface NodePin {
  readonly version: string
  /** As the registry states it: "sha512-...". */
  readonly integrity: (arch: Architecture) => string
}

const root = join(import.meta.dirname, '../..')
const paths = { manifest: join(root, 'package.json'), lock: join(root, 'package-lock.json') }

export function readPackageFiles(): PackageFiles {
  const read = (path: string) => JSON.parse(readFileSync(path, 'utf8'))
  return { manifest: read(paths.manifest), lock: read(paths.lock) }
}

/** Both files with that Node in every place that names one. */
export function withNode({ manifest, lock }: PackageFiles, pin: NodePin): PackageFiles {
  const { version } = pin
  const named = (entry: Manifest = {}): Manifest => ({
    ...entry,
    engines: { ...entry.engines, node: `>=${version} <${Number.parseInt(version, 10) + 1}` },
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

/** Throws, and has changed nothing, unless the registry has that version for all architectures. */
async function pinNode(version: string): Promise<void> {
  if (!/^\d+\.\d+\.\d+$/.test(version)) {
    throw new Error(`${JSON.stringify(version)} is no version: make node VERSION=26.11.0`)
  }
  const digests = new Map<Architecture, string>()
  for (const arch of architectures) {
    const spec = `node-linux-${arch}@${version}`
    const digest = (await must('npm', ['view', spec, 'dist.integrity'])).trim()
    if (!digest.startsWith('sha512-')) throw new Error(`npm's registry has no ${spec}`)
    digests.set(arch, digest)
  }
  const integrity = (arch: Architecture): string => digests.get(arch) ?? ''
  const files = withNode(readPackageFiles(), { version, integrity })
  for (const name of ['manifest', 'lock'] as const) {
    writeFileSync(paths[name], `${JSON.stringify(files[name], null, 2)}\n`)
  }
  console.log(`node: ${version} is pinned; make test installs and tries it`)
}

if (import.meta.main) {
  await pinNode(process.argv[2] ?? '').catch((error: Error) => {
    console.error(`node: ${error.message}`)
    process.exitCode = 1
  })
}
