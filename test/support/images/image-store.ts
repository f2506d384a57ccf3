// Creates an image store in a temporary directory, and archives to load into it.

import { createHash } from 'node:crypto'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import type { Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import {
  type ImageStore,
  type ImageStoreOptions,
  openImageStore,
} from '../../../agent/containers/images/image-store.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { type TarMember, tarOf } from './tar.ts'

export interface StorePlace {
  readonly directory: string
  readonly store: ImageStore
  /** Closes the store and opens it again, as a restart would. */
  readonly reopen: () => Promise<ImageStore>
}

/** Opens a new store, which is removed when the test finishes. */
export async function makeStore(
  test: Pick<Test, 'teardown'>,
  options: Partial<ImageStoreOptions> = {},
): Promise<StorePlace> {
  const root = mkdtempSync(`${tmpdir()}/skep-images-`)
  const directory = `${root}/images`
  const open = (): Promise<ImageStore> =>
    openImageStore({ directory, disk: realDisk, clock: systemClock, log: () => {}, ...options })
  let store = await open()
  test.teardown(async () => {
    await store.close()
    rmSync(root, { recursive: true, force: true })
  })
  return {
    directory,
    store,
    reopen: async () => {
      await store.close()
      store = await open()
      return store
    },
  }
}

export function digestOf(bytes: Uint8Array): string {
  return `sha256:${createHash('sha256').update(bytes).digest('hex')}`
}

/** Returns the configuration of an image with these layers, as an image builder writes it. */
export function configOf(
  layers: readonly Uint8Array[],
  config: object = {},
  architecture = process.arch === 'x64' ? 'amd64' : process.arch,
): Buffer {
  const rootfs = { type: 'layers', diff_ids: layers.map(digestOf) }
  return Buffer.from(JSON.stringify({ architecture, os: 'linux', config, rootfs }))
}

/** Returns an archive in the format of `docker save`. */
export function savedImage(options: {
  readonly layers: readonly Uint8Array[]
  readonly names: readonly string[]
  readonly config?: object
  /** The architecture under its Go name. The default is this machine's architecture. */
  readonly architecture?: string
  /** Compresses each layer. By default, layers are stored uncompressed. */
  readonly pack?: (layer: Uint8Array) => Uint8Array
}): Uint8Array {
  const { pack = (layer) => layer } = options
  const source = configOf(options.layers, options.config, options.architecture)
  const Config = `${digestOf(source).slice(7)}.json`
  const Layers = options.layers.map((_, at) => `layer${at}/layer.tar`)
  const manifest = JSON.stringify([{ Config, RepoTags: options.names, Layers }])
  return tarOf([
    { path: Config, content: source },
    ...options.layers.map(
      (content, at): TarMember => ({
        path: Layers[at] ?? '',
        content: pack(content),
      }),
    ),
    { path: 'manifest.json', content: manifest },
  ])
}

/** Yields the bytes in chunks, like a request body. */
export async function* inPieces(bytes: Uint8Array, size = 65_000): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size)
}
