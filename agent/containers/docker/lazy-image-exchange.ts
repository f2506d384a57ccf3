// Lazily loads the code that exchanges Docker images with other nodes and that asks registries. Many
// nodes never need that code.

import { join } from 'node:path'
import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, record, text } from '../../../core/base/loose-json.ts'
import type { Clock } from '../../base/clock.ts'
import type { DaemonConfig } from '../../base/config.ts'
import { realDisk as disk } from '../../storage/disk.ts'
import { ManifestStore } from '../images/manifest-store.ts'
import type { LocalImages } from '../neighbor-images.ts'
import { DockerClient } from './docker-client.ts'

const infoMsMax = 5_000

export function dockerImageExchange(options: {
  readonly config: Pick<DaemonConfig, 'engineSocket' | 'stateDirectory' | 'registries'>
  readonly clock: Clock
  readonly log: Log
}): LocalImages {
  const { config, clock, log } = options
  const client = once(() => new DockerClient(config.engineSocket))
  const info = async (signal: AbortSignal): Promise<JsonRecord> =>
    record(await client().call({ method: 'GET', path: '/info' }, signal))
  let root: string | undefined
  const manifests = new ManifestStore({
    directory: join(config.stateDirectory, 'manifests'),
    disk,
    clock,
    engineDirectories: async () => {
      root ??= text((await info(AbortSignal.timeout(infoMsMax)))['DockerRootDir'])
      return blobDirectories(root)
    },
  })
  const images = once(async () => {
    const { createDockerImageExchange } = await import('./docker-image-exchange.ts')
    const directory = join(config.stateDirectory, 'incoming')
    return createDockerImageExchange(client(), { disk, directory, manifests })
  })
  const registries = once(async () => {
    const { dockerRegistries } = await import('./docker-registries.ts')
    return dockerRegistries({ flags: config.registries, manifests, clock, log })
  })
  return {
    manifests,
    registry: async (signal) => (await registries())(await info(signal)),
    has: async (...request) => (await images()).has(...request),
    // No image needs protection from removal, because Docker never removes images automatically.
    keep: async () => undefined,
    // An archive from another node must be complete. Only `assemble` reuses Docker's layers.
    layers: () => [],
    open: async (image, options) => (await images()).open(image, options),
    take: async (archive, options) => (await images()).take(archive, options),
    checksManifests: true,
    export: async (image, signal) => (await images()).export(image, signal),
    assemble: async (source, options) => (await images()).assemble(source, options),
  }
}

/**
 * Returns the places where Docker keeps the manifests that it has pulled: its own content store, that
 * of the containerd which it starts, and that of the system's containerd. Docker does not document
 * them, so a manifest that is not found there is fetched from the registry (service-manifests.ts).
 */
function blobDirectories(root: string): readonly string[] {
  const containerd = 'io.containerd.content.v1.content'
  return [
    `${root}/content/data`,
    `${root}/containerd/daemon/${containerd}`,
    `/var/lib/containerd/${containerd}`,
  ].map((store) => `${store}/blobs/sha256`)
}

function once<T>(create: () => T): () => T {
  let value: T | undefined
  return () => {
    value ??= create()
    return value
  }
}
