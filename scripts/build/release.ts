// Builds dist/release, the directory from which install.sh installs Skep:
//
//   skep-VERSION-linux-ARCH          the executable (build.ts), for amd64 and arm64
//   skep-VERSION-linux-ARCH.tar.gz   the executable with its libraries (archive.ts)
//   skep_VERSION_ARCH.deb            the Debian package (deb.ts)
//   skep-VERSION-client.mjs          the client (client.ts)
//   skep-VERSION.tgz                 the npm package
//   install.sh                       finds its file by these names in SHA256SUMS
//   SHA256SUMS                       in the format of sha256sum
//
// The directory appears only when it is complete.

import { createHash } from 'node:crypto'
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { gzipSync, zstdDecompressSync } from 'node:zlib'
import { findStamp, type Stamp } from '../../agent/upgrade/files/stamp.ts'
import { build, emulatorOf } from './build.ts'
import { debianNames, packDebian } from './deb.ts'
import { type Architecture, architectures, isInstalled, must } from './node-binary.ts'

const root = join(import.meta.dirname, '../..')
const dist = join(root, 'dist')

async function release(): Promise<void> {
  await checkPrerequisites()
  const output = join(dist, 'release')
  const work = join(dist, `.release.${process.pid}`)
  rmSync(output, { recursive: true, force: true })
  mkdirSync(work, { recursive: true })
  try {
    for (const arch of architectures) await addArchitecture(arch, work)
    const { version, commit } = stampOf(join(dist, 'agent'))
    copyFileSync(join(dist, 'agent-client.mjs'), join(work, `skep-${version}-client.mjs`))
    await addNpmPackage(commit, work)
    copyFileSync(join(import.meta.dirname, 'install.sh'), join(work, 'install.sh'))
    writeChecksums(work)
    renameSync(work, output)
    console.log(`release: ${output}, version ${version}, commit ${commit}`)
    if (!/^[\da-f]+$/.test(commit)) {
      console.log('release: do not publish these files, because no commit has exactly their source')
    }
  } finally {
    rmSync(work, { recursive: true, force: true })
  }
}

/** `make build` omits what the machine cannot build, but a release must be complete. */
async function checkPrerequisites(): Promise<void> {
  if (!(await isInstalled('dpkg-deb'))) {
    throw new Error('release: dpkg-deb is missing; build the release on Debian or Ubuntu')
  }
  for (const arch of architectures.filter((each) => each !== process.arch)) {
    const libraries = (await emulatorOf(arch))?.at(-1)
    if (libraries !== undefined && existsSync(join(libraries, 'lib/libstdc++.so.6'))) continue
    const name = debianNames[arch]
    throw new Error(
      `release: ${name} programs cannot run here; install the packages qemu-user-static and libstdc++6-${name}-cross`,
    )
  }
}

async function addArchitecture(arch: Architecture, directory: string): Promise<void> {
  const executable = await build(arch, true)
  const path = join(directory, `skep-${stampOf(executable).version}-linux-${debianNames[arch]}`)
  copyFileSync(executable, path)
  // The archive is for machines on which nothing can be installed, and BusyBox cannot read zstd.
  const tar = zstdDecompressSync(readFileSync(`${executable}.tar.zst`))
  writeFileSync(`${path}.tar.gz`, gzipSync(tar))
  await packDebian(arch, directory)
}

/**
 * Packs the npm package with the file from which agent/npm/strip-types.mjs reads the commit. The
 * file is removed afterwards, because a later `npm pack` may contain other sources.
 */
async function addNpmPackage(commit: string, directory: string): Promise<void> {
  const commitFile = join(dist, 'commit')
  writeFileSync(commitFile, commit)
  try {
    await must('npm', ['pack', root, '--silent', '--pack-destination', directory])
  } finally {
    rmSync(commitFile)
  }
}

function stampOf(executable: string): Stamp {
  const found = findStamp(readFileSync(executable))
  if (typeof found === 'string') throw new Error(`release: the stamp of ${executable} is ${found}`)
  return found.stamp
}

/** Writes SHA256SUMS for all other files in the directory. */
export function writeChecksums(directory: string): void {
  const names = readdirSync(directory).filter((name) => name !== 'SHA256SUMS')
  const lines = names.sort().map((name) => {
    const hash = createHash('sha256').update(readFileSync(join(directory, name)))
    return `${hash.digest('hex')}  ${name}\n`
  })
  writeFileSync(join(directory, 'SHA256SUMS'), lines.join(''))
}

if (import.meta.main) await release()
