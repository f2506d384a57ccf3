// Provides runnable images with large layers, and counts the traffic of their transfers.

import { randomBytes } from 'node:crypto'
import type { Agent } from '../agent.ts'
import { mustDocker } from '../docker-cli.ts'
import type { Host } from '../lab.ts'
import { waitFor } from '../wait.ts'
import { savedImage } from './image-store.ts'
import { imageArchive, shellImage } from './images.ts'
import { tarOf } from './tar.ts'

/** Returns a layer that cannot be compressed. */
export function randomLayer(sizeBytes: number): Uint8Array {
  return tarOf([{ path: randomBytes(4).toString('hex'), content: randomBytes(sizeBytes) }])
}

let shellLayer: Uint8Array | undefined

/** Loads an image that consists of busybox and the given layers on a node. */
export async function loadLayers(
  agent: Agent,
  name: string,
  layers: readonly Uint8Array[],
): Promise<void> {
  shellLayer ??= imageArchive(shellImage())
  const config = { Cmd: shellImage().command }
  const input = savedImage({ layers: [shellLayer, ...layers], names: [name], config })
  await mustDocker({ host: agent.url, input }, 'load')
}

/** Waits until the cluster has this number of running tasks of a service. */
export async function awaitRunning(manager: Agent, service: string, count: number): Promise<void> {
  const describe = (): Promise<string> => manager.mustCli('service', 'ps', '--no-trunc', service)
  const path = `/tasks?filters=${encodeURIComponent(JSON.stringify({ service: [service] }))}`
  await waitFor(
    { what: `${count} tasks of ${service}`, timeoutMs: 240_000, describe },
    async () => {
      const tasks = (await manager.json({ path })) as { readonly Status: { State: string } }[]
      return tasks.filter(({ Status }) => Status.State === 'running').length === count
    },
  )
}

/** Returns the number of bytes that have passed through the host's link. */
export async function trafficOf(host: Host): Promise<{ received: number; sent: number }> {
  const { stdout } = await host.run(['cat', '/proc/net/dev'])
  const columns = /eth0:(.*)/.exec(stdout)?.[1]?.trim().split(/\s+/) ?? []
  return { received: Number(columns[0]), sent: Number(columns[8]) }
}
