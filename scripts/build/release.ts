// Builds dist/release, the directory from which install.sh installs Skep:
//
//   skep-VERSION-linux-ARCH          the executable (build.ts), for amd64 and arm64
//   skep-VERSION-linux-ARCH.tar.gz   the executable with its libraries (archive.ts)
//   skep_VERSION_ARCH.deb            the Debian package (deb.ts)
//   skep-VERSION-client.mjs          the client (client.ts)
//   skep-VERSION.tgz                 the npm package
//   skep-VERSION.cdx.json            the bill of materials (bill-of-materials.ts)
//   skep-VERSION-licenses.txt        the licences of everything in the executable (licenses.ts)
//   install.sh                       finds its file by these names in SHA256SUMS
//   SHA256SUMS                       in the format of sha256sum
//   SHA256SUMS.sig                   its SSH signature, if SIGNING_KEY names a key
//
// The directory appears only when it is complete. Its files depend only on the commit and on the versions of the
// machine's packages, so nothing here may record a path, a process ID or the present time.

import { execFileSync } from 'node:child_process'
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
import { join, resolve } from 'node:path'
import { gzipSync, zstdDecompressSync } from 'node:zlib'
import { findStamp, type Stamp } from '../../agent/upgrade/files/stamp.ts'
import { billOfMaterials } from './bill-of-materials.ts'
import { type Built, build, emulatorOf } from './build.ts'
import { debianNames, packDebian } from './deb.ts'
import { licenseFile } from './licenses.ts'
import { type Architecture, architectures, isInstalled, must } from './node-binary.ts'

const root = join(import.meta.dirname, '../..')
const dist = join(root, 'dist')

/** install.sh accepts only a signature that was made for this purpose. */
const signatureNamespace = 'skep-release'

async function release(signingKey: string | undefined): Promise<void> {
  await checkPrerequisites()
  if (signingKey !== undefined && !existsSync(signingKey))
    throw new Error(
      `release: SIGNING_KEY=${signingKey} does not exist; name the file of an SSH key`,
    )
  process.umask(0o022)
  const output = join(dist, 'release')
  const work = join(dist, `.release.${process.pid}`)
  rmSync(output, { recursive: true, force: true })
  mkdirSync(work, { recursive: true })
  try {
    const builds: Built[] = []
    for (const arch of architectures) builds.push(await addArchitecture(arch, work))
    const stamp = stampOf(join(dist, 'agent'))
    const { version, commit } = stamp
    const packages = [...new Set(builds.flatMap((each) => each.packages))]
    const libraries = builds.flatMap((each) => each.libraries)
    const bill = billOfMaterials({ stamp, packages, libraries })
    writeFileSync(join(work, `skep-${version}.cdx.json`), bill)
    copyFileSync(join(dist, licenseFile), join(work, `skep-${version}-licenses.txt`))
    copyFileSync(join(dist, 'agent-client.mjs'), join(work, `skep-${version}-client.mjs`))
    await addNpmPackage(commit, work)
    copyFileSync(join(import.meta.dirname, 'install.sh'), join(work, 'install.sh'))
    writeChecksums(work)
    if (signingKey !== undefined) signChecksums(work, signingKey)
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

async function addArchitecture(arch: Architecture, directory: string): Promise<Built> {
  const built = await build(arch, true)
  const executable = built.path
  const path = join(directory, `skep-${stampOf(executable).version}-linux-${debianNames[arch]}`)
  copyFileSync(executable, path)
  // The archive is for machines on which nothing can be installed, and BusyBox cannot read zstd.
  const tar = zstdDecompressSync(readFileSync(`${executable}.tar.zst`))
  writeFileSync(`${path}.tar.gz`, gzipSync(tar))
  await packDebian(arch, directory)
  return built
}

/**
 * Packs the npm package with the file from which agent/npm/strip-types.mjs reads the commit. The
 * file is removed afterwards, because a later `npm pack` may contain other sources.
 */
async function addNpmPackage(commit: string, directory: string): Promise<void> {
  const commitFile = join(dist, 'commit')
  writeFileSync(commitFile, commit)
  try {
    // npm keeps the modes of the clone's files, which depend on the builder's umask.
    const script = `work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
      npm pack "$1" --silent --pack-destination "$work"
      tar -xzf "$work"/*.tgz -C "$work" && chmod -R u=rwX,go=rX "$work/package"
      npm pack "$work/package" --silent --ignore-scripts --pack-destination "$2"`
    await must('sh', ['-ec', script, 'sh', root, directory])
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
  const names = readdirSync(directory).filter((name) => !name.startsWith('SHA256SUMS'))
  const lines = names.sort().map((name) => {
    const hash = createHash('sha256').update(readFileSync(join(directory, name)))
    return `${hash.digest('hex')}  ${name}\n`
  })
  writeFileSync(join(directory, 'SHA256SUMS'), lines.join(''))
}

/** Writes SHA256SUMS.sig. ssh-keygen gets the terminal, so that it can ask for the key's passphrase. */
export function signChecksums(directory: string, key: string): void {
  const file = join(directory, 'SHA256SUMS')
  const args = ['-q', '-Y', 'sign', '-n', signatureNamespace, '-f', resolve(key), file]
  execFileSync('ssh-keygen', args, { stdio: 'inherit' })
}

if (import.meta.main) await release(process.env['SIGNING_KEY'] || undefined)
