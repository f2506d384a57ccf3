// Computes the disk usage of images, containers and volumes for `system df` and `ps --size`.

import { join } from 'node:path'
import { isOlder } from '../../base/api-version.ts'
import type { StoredImage } from '../../containers/images/image-store.ts'
import { hasOptions } from '../../containers/runtime/drivers/volume-options.ts'
import { usageVersion, withUsage } from '../http/disk-usage.ts'
import { sendJson } from '../http/request-context.ts'
import { formatContainerRow } from './container-json.ts'
import { bytesUnder } from './file-sizes.ts'
import { formatImageRow } from './image-json.ts'
import type { EngineParts, EngineRequestContext } from './request-context.ts'
import { formatVolume, usersOf } from './volumes.ts'

/** GET /system/df */
export async function diskUse(call: EngineRequestContext): Promise<void> {
  const { images, runtime } = call.parts
  const containers = runtime.containers.list()
  const { totalBytes, sharedBytesOf } = measureLayers(call.parts)
  const lists = {
    LayersSize: totalBytes,
    Images: images.list().map((image) => ({
      ...formatImageRow(image, call.version),
      Containers: countContainers(call.parts, image),
      SharedSize: sharedBytesOf(image),
    })),
    Containers: await Promise.all(
      containers.map(async (container) => ({
        ...formatContainerRow(call, container),
        ...(await sizesOf(call.parts, container.config)),
      })),
    ),
    Volumes: await Promise.all(
      // As in Docker, volumes with driver options are omitted. Their files are stored elsewhere.
      runtime.volumes
        .list()
        .filter(({ options }) => !hasOptions(options))
        .map(async (volume) => ({
          ...formatVolume(call, volume),
          UsageData: {
            Size: await bytesUnder(runtime.volumes.directoryOf(volume.name)),
            RefCount: usersOf(call, volume.name).length,
          },
        })),
    ),
    BuildCache: [],
  }
  sendJson(call, 200, isOlder(call.version, usageVersion) ? lists : withUsage(call, lists))
}

/** Measures all layers, each of which is stored once, and the part of an image that is shared. */
export function measureLayers({ images }: EngineParts): {
  readonly totalBytes: number
  readonly sharedBytesOf: (image: StoredImage) => number
} {
  const layers = new Map<string, { readonly bytes: number; readonly uses: number }>()
  for (const { id, document } of images.list()) {
    const sizes = images.layerBytes(id)
    for (const [at, diffId] of document.diffIds.entries()) {
      layers.set(diffId, { bytes: sizes[at] ?? 0, uses: (layers.get(diffId)?.uses ?? 0) + 1 })
    }
  }
  return {
    totalBytes: [...layers.values()].reduce((sum, { bytes }) => sum + bytes, 0),
    sharedBytesOf: ({ document }) =>
      document.diffIds
        .flatMap((diffId) => layers.get(diffId) ?? [])
        .reduce((sum, { bytes, uses }) => sum + (uses > 1 ? bytes : 0), 0),
  }
}

export function countContainers({ runtime }: EngineParts, { id }: StoredImage): number {
  return runtime.containers.list().filter(({ config }) => config.image.id === id).length
}

/** Returns the size of a container's writable layer, and its total size including the image. */
export async function sizesOf(
  { images, runtime }: EngineParts,
  { id, image }: { readonly id: string; readonly image: { readonly id: string } },
): Promise<{ readonly SizeRw: number; readonly SizeRootFs: number }> {
  const SizeRw = await bytesUnder(join(runtime.containers.directoryOf(id), 'upper'))
  return { SizeRw, SizeRootFs: SizeRw + (images.find(image.id)?.sizeBytes ?? 0) }
}
