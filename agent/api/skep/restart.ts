// Implements the routes that restart this node's agent and report when it is back.

import { systemClock } from '../../base/clock.ts'
import { version } from '../../base/version.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { sendJson } from '../http/request-context.ts'

/** The process ID cannot identify a run, because it survives a restart. */
let runId: string | undefined

function ownRunId(): string {
  runId ??= Buffer.from(systemClock.randomBytes(8)).toString('hex')
  return runId
}

/**
 * GET /skep/restart identifies this run of the agent. It also reports whether the agent accepts
 * clients on its ports, and whether it has rejoined its cluster.
 */
export async function inspectRun(call: ClusterRequestContext): Promise<void> {
  sendJson(call, 200, {
    RunID: ownRunId(),
    Version: version,
    Serving: call.api.backend.isServing(),
    Connected: await call.api.backend.isConnected(),
  })
}

/** POST /skep/restart responds with the ID of the run that ends, and then restarts the agent. */
export async function restartAgent(call: ClusterRequestContext): Promise<void> {
  await call.api.backend.restart()
  sendJson(call, 202, { RunID: ownRunId() })
}
