// Publishes the images of a project in the directory that directory-registry.program.ts serves. Each
// project has its own repositories, so that its tags can move while other projects run.

import { existsSync, mkdirSync, renameSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { configOf, digestOf } from '../images/image-store.ts'
import { imageArchive, shellImage } from '../images/images.ts'
import { type TarMember, tarOf } from '../images/tar.ts'
import { type Build, database, dataPaths } from './project.ts'

export const registryHost = '127.0.0.1:5000'
export const imageNames: readonly string[] = [
  ...['app:1', 'app:2', 'app:latest', 'store:1', 'store:latest'],
  database.image,
]
/** This file of each image names the image's tag and build. */
export const identityPath = '/image'
/** Every image has these directories. Nothing is ever mounted at /home. */
export const directories: readonly string[] = [...dataPaths, '/conf', '/home', database.path]
export const command = ['sh', '-c', "trap 'exit 0' TERM; httpd -f -p 8080 & wait"] as const

/** The layer with busybox. It is made on first use, because unit tests also import this file. */
let base: Uint8Array | undefined
let packedBase: Uint8Array | undefined

export function publishImage(
  registry: string,
  { project, image, build }: { project: string; image: string; build: Build },
): void {
  const write = (path: string, bytes: Uint8Array): void => {
    const target = join(registry, path)
    mkdirSync(dirname(target), { recursive: true })
    writeFileSync(`${target}.new`, bytes)
    renameSync(`${target}.new`, target)
  }
  const blob = (type: string, bytes: Uint8Array): object => {
    const digest = digestOf(bytes)
    if (!existsSync(join(registry, digest))) write(digest, bytes)
    return { mediaType: `application/vnd.oci.image.${type}`, digest, size: bytes.length }
  }
  base ??= imageArchive(shellImage())
  packedBase ??= gzipSync(base, { level: 1 })
  const version = `${build.major}.${build.minor}`
  const layer = layerOf(image, version)
  const isDatabase = image === database.image
  const volume = imageVolumeOf(image)
  const config = {
    Cmd: command,
    Env: [
      ...['PATH=/bin', `MODE=default of ${image} ${version}`],
      ...(isDatabase ? [`PG_MAJOR=${build.major}`, `PG_VERSION=${version}`] : []),
    ],
    Volumes: volume === undefined ? undefined : { [volume]: {} },
    Labels: { project },
  }
  const manifest = Buffer.from(
    JSON.stringify({
      schemaVersion: 2,
      mediaType: 'application/vnd.oci.image.manifest.v1+json',
      config: blob('config.v1+json', configOf([base, layer], config)),
      layers: [packedBase, gzipSync(layer)].map((bytes) => blob('layer.v1.tar+gzip', bytes)),
    }),
  )
  write(digestOf(manifest), manifest)
  write(`${project}/${image.replace(':', '/manifests/')}`, manifest)
}

/** Returns the path that the image declares as a VOLUME. */
export function imageVolumeOf(image: string): string | undefined {
  if (image === database.image) return database.path
  return image.startsWith('store:') ? '/state' : undefined
}

/** Each directory has a file that names the build, which shows which image has filled a volume. */
function layerOf(image: string, version: string): Uint8Array {
  const parents = ['/var', '/var/lib', dirname(database.path)]
  return tarOf([
    { path: identityPath.slice(1), content: `${image} ${version}` },
    ...[...parents, ...directories].map(
      (path): TarMember => ({ path: path.slice(1), isDirectory: true }),
    ),
    ...directories.map((path) => ({ path: `${path.slice(1)}/from-${image}-${version}` })),
  ])
}
