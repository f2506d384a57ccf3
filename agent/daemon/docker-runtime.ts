// Connects a node to Docker, as embedded.ts connects it to the built-in runtime.

import { join } from 'node:path'
import { writeVolatile } from '../base/volatile-file.ts'
import { createDockerExecutor } from '../containers/docker/docker-executor.ts'
import { dockerImageExchange } from '../containers/docker/lazy-image-exchange.ts'
import { Forwarding, forwardingFile } from '../firewall/forwarding.ts'
import { dockerSocketFile } from '../storage/state-directory.ts'
import type { EmbeddedOptions } from './embedded.ts'
import type { TaskRuntime } from './runtime-choice.ts'

export function openDockerRuntime(options: Omit<EmbeddedOptions, 'damages'>): TaskRuntime {
  const { config, clock, log } = options
  // Without this file, `agent stop` only leaves the networks in Docker.
  writeVolatile(join(config.stateDirectory, dockerSocketFile), config.engineSocket).catch(
    () => undefined,
  )
  return {
    makeExecutor: (nodeId, { files, neighbors, volumeMemory }) =>
      createDockerExecutor({
        socket: config.engineSocket,
        nodeId,
        log,
        clock,
        files,
        neighbors,
        volumeMemory,
        ownPaths: { socket: config.socketPath },
        forwarding: new Forwarding(join(config.stateDirectory, forwardingFile), [6]),
        recordPath: join(config.stateDirectory, 'docker-containers.json'),
      }),
    images: dockerImageExchange({ config, clock, log }),
    // These are Docker's defaults.
    otherDirectories: ['/var/lib/docker', '/var/lib/containerd'],
  }
}
