// Computes the disk usage of images, containers and volumes for `system df` and `ps --size`.

import { join } from 'node:path'
import { hasOptions } from '../../containers/runtime/drivers/volume-options.ts'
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
  const sizes = images.list().map((image) => ({ image, layers: images.layerBytes(image.id) }))
  // Count each layer directory once, even if several images share it.
  const layers = new Map(
    sizes.flatMap(({ image, layers }) =>
      image.layers.toReversed().map((directory, at) => [directory, layers[at] ?? 0] as const),
    ),
  )
  sendJson(call, 200, {
    LayersSize: [...layers.values()].reduce((sum, bytes) => sum + bytes, 0),
    Images: sizes.map(({ image }) => ({
      ...formatImageRow(image),
      Containers: containers.filter(({ config }) => config.image.id === image.id).length,
      SharedSize: 0,
    })),
    Containers: await Promise.all(
      containers.map(async (container) => ({
        ...formatContainerRow(call.parts, container),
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
  })
}

/** Returns the size of a container's writable layer, and its total size including the image. */
export async function sizesOf(
  { images, runtime }: EngineParts,
  { id, image }: { readonly id: string; readonly image: { readonly id: string } },
): Promise<{ readonly SizeRw: number; readonly SizeRootFs: number }> {
  const SizeRw = await bytesUnder(join(runtime.containers.directoryOf(id), 'upper'))
  return { SizeRw, SizeRootFs: SizeRw + (images.find(image.id)?.sizeBytes ?? 0) }
}
