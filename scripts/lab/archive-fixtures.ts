// Saves the same two images with each common container tool.
// test/e2e/containers/image-archives.test.ts loads all the resulting archives.
//
//   node scripts/lab/archive-fixtures.ts      ->  test/e2e/fixtures/image-archives.tar.gz
//
// shop/web:1 has etc/one in its only layer, and shop/web:2 adds etc/two in a second layer. Run the
// script as root. The tools run in Debian root directories, which take minutes to build the first
// time.

import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { mustDocker } from '../../test/support/docker-cli.ts'
import { startEngine } from '../../test/support/engine.ts'
import { savedImage } from '../../test/support/images/image-store.ts'
import { tarOf } from '../../test/support/images/tar.ts'
import { openLab } from '../../test/support/lab.ts'
import { run } from '../process.ts'
import { engineRoot, engines } from './engines.ts'
import { rootDirectory } from './root-directory.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-archives-'))
const target = join(import.meta.dirname, '../../test/e2e/fixtures/image-archives.tar.gz')
const one = tarOf([
  { path: 'etc/', isDirectory: true },
  { path: 'etc/one', content: 'one' },
])
const two = tarOf([{ path: 'etc/two', content: 'two' }])

/**
 * A script for podman, buildah and skopeo. It reads the layers from the directory $1 and writes the
 * archives there.
 */
const tools = `
set -e
export HOME=/root PODMAN_IGNORE_CGROUPSV1_WARNING=1
mkdir -p /etc/containers /run/work; cd /run/work
printf '[storage]\\ndriver="vfs"\\nrunroot="/run/storage"\\ngraphroot="/run/images"\\n' > /etc/containers/storage.conf
printf '{"default":[{"type":"insecureAcceptAnything"}]}' > /etc/containers/policy.json
base=$(buildah from scratch); buildah add -q $base "$1/one.tar" /; buildah commit -q $base shop/web:1
top=$(buildah from shop/web:1); buildah add -q $top "$1/two.tar" /; buildah commit -q $top shop/web:2
podman save -q -o "$1/podman.tar" shop/web:2
podman save -q -m -o "$1/podman-several.tar" shop/web:1 shop/web:2
podman save -q --format oci-archive -o "$1/podman-oci.tar" shop/web:2
buildah push -q shop/web:2 "docker-archive:$1/buildah.tar:shop/web:2"
buildah push -q shop/web:2 "oci-archive:$1/buildah-oci.tar:shop/web:2"
from=containers-storage:localhost/shop/web:2
skopeo copy -q $from "docker-archive:$1/skopeo.tar:shop/web:2"
skopeo copy -q --dest-compress-format zstd $from "oci-archive:$1/skopeo-zstd.tar:shop/web:2"
skopeo copy -q --dest-compress-format zstd:chunked $from "oci-archive:$1/skopeo-chunked.tar:shop/web:2"
`

async function recordTools(): Promise<void> {
  const root = await rootDirectory({ release: 'trixie', packages: ['buildah', 'podman', 'skopeo'] })
  const lab = await openLab({ hosts: 1, root })
  try {
    const host = lab.host(0)
    writeFileSync(join(host.directory, 'one.tar'), one)
    writeFileSync(join(host.directory, 'two.tar'), two)
    const ended = await host.run(['bash', '-c', tools, 'tools', host.directory], 120_000)
    if (ended.code !== 0) throw new Error(`the tools failed: ${ended.stderr}`)
    await must(
      'bash',
      '-c',
      `rm "$1"/one.tar "$1"/two.tar; mv "$1"/*.tar "$2"`,
      '',
      host.directory,
      directory,
    )
  } finally {
    lab.close()
  }
}

async function recordEngine(release: (typeof engines)[number]['release']): Promise<void> {
  const isOld = release === 'bookworm'
  const stores = isOld ? [false] : [false, true]
  const lab = await openLab({ hosts: stores.length, root: await engineRoot(release) })
  try {
    for (const [at, isContainerd] of stores.entries()) {
      const config = isOld ? {} : { features: { 'containerd-snapshotter': isContainerd } }
      const engine = await startEngine(lab.host(at), { config })
      const host = `unix://${engine.socket}`
      for (const [name, layers] of Object.entries({
        'shop/web:1': [one],
        'shop/web:2': [one, two],
      })) {
        await mustDocker({ host, input: savedImage({ layers, names: [name] }) }, 'load')
      }
      const version = await mustDocker({ host }, 'version', '--format', '{{.Server.Version}}')
      const path = `docker-${version.replace(/\+.*/, '')}${isContainerd ? '-containerd' : ''}.tar`
      await mustDocker({ host }, 'save', '-o', join(directory, path), 'shop/web:1', 'shop/web:2')
    }
  } finally {
    lab.close()
  }
}

async function must(command: string, ...args: readonly string[]): Promise<void> {
  const ended = await run(command, args, { timeoutMs: 60_000 })
  if (ended.code !== 0) throw new Error(`${command}: ${ended.stderr}`)
}

try {
  await recordTools()
  for (const { release } of engines) await recordEngine(release)
  await must(
    'bash',
    '-c',
    'cd "$1" && tar -c --sort=name *.tar | gzip -9 > "$2"',
    '',
    directory,
    target,
  )
  console.log(`wrote ${target}`)
} finally {
  rmSync(directory, { recursive: true, force: true })
}
