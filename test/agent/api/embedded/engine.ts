// Starts the built-in engine on a temporary socket, with its containers, volumes and images in a
// temporary directory. No container is actually run.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Test } from 'tap'
import { startEngineServer } from '../../../../agent/api/embedded/server.ts'
import { systemClock as clock } from '../../../../agent/base/clock.ts'
import type { ImageStoreOptions } from '../../../../agent/containers/images/image-store.ts'
import type { Containers } from '../../../../agent/containers/runtime/containers.ts'
import { openVolumes } from '../../../../agent/containers/runtime/volumes.ts'
import { Damages } from '../../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../../agent/storage/durable-files.ts'
import { makeStore } from '../../../support/images/image-store.ts'
import { type Answer, request } from '../../../support/unix-http.ts'
import { openContainers } from '../../containers/runtime/stored.ts'

export interface TestEngine {
  readonly socketPath: string
  readonly containers: Containers
  readonly volumes: ReturnType<typeof openVolumes>
  readonly ask: (method: string, path: string, body?: unknown) => Promise<Answer>
}

export async function startEngine(
  t: Test,
  options: Pick<ImageStoreOptions, 'registries'> = {},
): Promise<TestEngine> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-engine-'))
  const log = (): void => undefined
  const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
  const containers = openContainers({
    directory: join(directory, 'c'),
    files,
    memoryDirectory: directory,
    log,
  })
  const volumes = openVolumes({ directory: join(directory, 'v'), files, clock })
  const { store: images } = await makeStore(t, options)
  const cgroups = { version: 2, offers: () => true }
  const parts = {
    images,
    runtime: { containers, volumes, cgroups, onHealth: () => log },
    clock,
    log,
    labels: {},
  }
  const socketPath = join(directory, 'engine.sock')
  const server = await startEngineServer(
    parts as unknown as Parameters<typeof startEngineServer>[0],
    socketPath,
  )
  t.teardown(async () => {
    await server.close()
    rmSync(directory, { recursive: true })
  })
  return {
    socketPath,
    containers,
    volumes,
    ask: (method, path, body) =>
      request({ socket: socketPath, method, path, body, timeoutMs: 10_000 }),
  }
}
