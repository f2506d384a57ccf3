// Lazily loads the code that exchanges Docker images with other nodes. Most nodes that can use a
// registry never need that code.

import { join } from 'node:path'
import type { DaemonConfig } from '../../base/config.ts'
import { realDisk } from '../../storage/disk.ts'
import type { LocalImages } from '../neighbor-images.ts'
import { DockerClient } from './docker-client.ts'

export function dockerImageExchange(
  config: Pick<DaemonConfig, 'engineSocket' | 'stateDirectory'>,
): LocalImages {
  let loaded: Promise<LocalImages> | undefined
  const load = async (): Promise<LocalImages> => {
    const { createDockerImageExchange } = await import('./docker-image-exchange.ts')
    const directory = join(config.stateDirectory, 'incoming')
    return createDockerImageExchange(new DockerClient(config.engineSocket), {
      disk: realDisk,
      directory,
    })
  }
  const images = (): Promise<LocalImages> => {
    loaded ??= load()
    return loaded
  }
  return {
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
