// Keeps the manifests and indexes of images, on both runtimes. They prove a copied image to another
// node (manifest-chain.ts), and they replace the requests that count towards a registry's pull limit.
//
// Each file is named by its digest and is verified when it is read. A file that is lost or damaged
// can be fetched again, so no failure of this store is an error.

import { readFile, stat, utimes } from 'node:fs/promises'
import { dayMs } from '../../../core/base/time.ts'
import type { ImageReference } from '../../../core/spec/image.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { Clock } from '../../base/clock.ts'
import { digestOf } from '../../base/sha256.ts'
import type { Disk } from '../../storage/disk.ts'
import { replaceFile } from '../../storage/files.ts'
import {
  followManifests,
  type ManifestChain,
  manifestBytesMax,
  parseManifest,
} from './manifest-chain.ts'
import { architectureName } from './platform.ts'

export interface ManifestStoreOptions {
  readonly directory: string
  readonly disk: Disk
  readonly clock: Pick<Clock, 'nowMs'>
  /** Returns the directories in which a container engine keeps blobs by digest. They are only read. */
  readonly engineDirectories?: () => Promise<readonly string[]>
}

/** Copies the document with the image's digest from other nodes into the store, if they have it. */
export type AskCluster = (image: ImageReference, signal: AbortSignal) => Promise<unknown>

/** The least recently used files are removed above these limits. An image needs about 12 kB. */
const filesMax = 2_000
const bytesMax = 32 * 1024 * 1024
const neverAborted = new AbortController().signal

export class ManifestStore {
  readonly #options: ManifestStoreOptions
  readonly #writing = createSemaphore(1)
  #askCluster: AskCluster | undefined

  constructor(options: ManifestStoreOptions) {
    this.#options = options
  }

  /** Returns the manifest or index with this digest, if this node has it. */
  async read(digest: string): Promise<Uint8Array | undefined> {
    if (!/^sha256:[a-f0-9]{64}$/.test(digest)) return undefined
    const { directory, clock, engineDirectories } = this.#options
    const own = await readManifest(directory, digest)
    if (own !== undefined) {
      // The time of use is written only once a day, to spare SD cards.
      const now = new Date(clock.nowMs())
      const isOld = now.getTime() - own.usedAtMs > dayMs
      if (isOld) await utimes(own.path, now, now).catch(() => undefined)
      return own.bytes
    }
    for (const other of (await engineDirectories?.().catch(() => undefined)) ?? []) {
      const found = await readManifest(other, digest)
      if (found !== undefined) return found.bytes
    }
    return undefined
  }

  /** Works like `read` for an image's digest, but also asks the other nodes. */
  async find(image: ImageReference, signal: AbortSignal): Promise<Uint8Array | undefined> {
    const { digest = '' } = image
    const own = await this.read(digest)
    if (own !== undefined || this.#askCluster === undefined) return own
    await this.#askCluster(image, signal)
    return await this.read(digest)
  }

  /** Sets the function with which `find` asks the other nodes. */
  useCluster(ask: AskCluster | undefined): void {
    this.#askCluster = ask
  }

  /**
   * Follows a digest through the stored documents and the `offered` ones, which need not be trusted.
   * The offered documents that belong to the chain are stored.
   */
  async follow(
    digest: string,
    options: { readonly architecture?: string; readonly offered?: readonly Uint8Array[] } = {},
  ): Promise<ManifestChain> {
    const { architecture = architectureName(), offered = [] } = options
    const byDigest = new Map(offered.map((bytes) => [digestOf(bytes), bytes]))
    const chain = await followManifests(
      digest,
      architecture,
      async (next) => byDigest.get(next) ?? (await this.read(next)),
    )
    for (const bytes of chain.documents) if (offered.includes(bytes)) await this.add(bytes)
    return chain
  }

  async add(bytes: Uint8Array): Promise<void> {
    const { directory, disk } = this.#options
    const digest = digestOf(bytes)
    const write = async (): Promise<void> => {
      if ((await readManifest(directory, digest)) !== undefined) return
      await disk.makeDirectory(directory)
      await replaceFile(disk, `${directory}/${digest.slice(7)}`, bytes)
      await this.#removeOldest()
    }
    await this.#writing.run(write, neverAborted).catch(() => undefined)
  }

  async #removeOldest(): Promise<void> {
    const { directory, disk } = this.#options
    const files = []
    for (const name of await disk.list(directory)) {
      const { size, mtimeMs } = await stat(`${directory}/${name}`)
      files.push({ name, size, mtimeMs })
    }
    let totalBytes = 0
    for (const [at, { name, size }] of files.sort((a, b) => b.mtimeMs - a.mtimeMs).entries()) {
      totalBytes += size
      if (at >= filesMax || totalBytes > bytesMax) await disk.remove(`${directory}/${name}`)
    }
  }
}

async function readManifest(
  directory: string,
  digest: string,
): Promise<{ path: string; bytes: Uint8Array; usedAtMs: number } | undefined> {
  const path = `${directory}/${digest.slice(7)}`
  const found = await stat(path).catch(() => undefined)
  if (found?.isFile() !== true || found.size > manifestBytesMax) return undefined
  const bytes = await readFile(path).catch(() => undefined)
  if (bytes === undefined || parseManifest(bytes, digest) === undefined) return undefined
  return { path, bytes, usedAtMs: found.mtimeMs }
}
