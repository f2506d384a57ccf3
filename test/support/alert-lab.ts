// Starts a manager and a worker without Docker, and an HTTP server on the lab's switch that
// receives their alerts.

import { join } from 'node:path'
import { type Agent, startAgent } from './agent.ts'
import type { Lab } from './lab.ts'
import { waitFor } from './wait.ts'
import { switchAddress } from './web/pebble.ts'

export interface Received {
  readonly atMs: number
  readonly method: string
  readonly path: string
  readonly headers: Readonly<Record<string, string>>
  readonly body: string
}

export interface AlertLab {
  readonly manager: Agent
  readonly worker: Agent
  /** The base URL of the server that receives the alerts. */
  readonly url: string
  readonly received: (path: string) => readonly Received[]
  /** Waits for the request to the path with this index, counting from 0. */
  readonly awaitRequest: (path: string, index?: number) => Promise<Received>
}

const timeoutMs = 300_000

/** Starts the manager and the worker on the first two hosts of the lab. */
export async function startAlertLab(lab: Lab): Promise<AlertLab> {
  const program = join(import.meta.dirname, 'programs/alert-target.program.ts')
  const server = lab.startOnSwitch('target', [process.execPath, program, switchAddress, '8099'])
  const env = { NO_PROXY: switchAddress }
  const [manager, worker] = await Promise.all([
    startAgent(lab.host(0), { env }),
    startAgent(lab.host(1), { env }),
  ])
  await manager.mustCli('swarm', 'init', '--acme', 'off')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  await waitFor({ what: 'the target', timeoutMs }, async () => server.log().includes('listening'))
  const received = (path: string): readonly Received[] =>
    (server.log().match(/^\{.*\}$/gm) ?? [])
      .map((line) => JSON.parse(line) as Received)
      .filter((each) => each.path === path)
  return {
    manager,
    worker,
    url: `http://${switchAddress}:8099`,
    received,
    awaitRequest: (path, index = 0) =>
      waitFor(
        { what: `request ${index} to ${path}`, timeoutMs },
        async () => received(path)[index],
      ),
  }
}
