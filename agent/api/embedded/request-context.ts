// Defines the context that handlers of the built-in engine receive with each request.

import type { Log } from '../../../core/base/log-record.ts'
import type { Clock } from '../../base/clock.ts'
import type { ImageStore } from '../../containers/images/image-store.ts'
import type { Runtime } from '../../containers/runtime/runtime.ts'
import type { RequestContext } from '../http/request-context.ts'
import type { AttachPipes } from './attach-pipes.ts'
import type { EngineEvents } from './event-history.ts'
import type { Executions } from './executions.ts'
import type { ContainerRestarts } from './restarts.ts'

/** The dependencies that all handlers share. */
export interface EngineParts {
  readonly images: ImageStore
  readonly runtime: Runtime
  readonly attachments: AttachPipes
  readonly events: EngineEvents
  readonly executions: Executions
  readonly restarts: ContainerRestarts
  readonly clock: Clock
  readonly log: Log
  /** The engine labels from the daemon's flags. */
  readonly labels: Readonly<Record<string, string>>
}

export interface EngineRequestContext extends RequestContext {
  readonly parts: EngineParts
}

/** What it takes to format an object for a client. */
export type EngineView = Pick<EngineRequestContext, 'parts' | 'version'>

/**
 * Streams progress as JSON lines. A failure before the first line becomes an ordinary HTTP error
 * response. A later failure is sent as the last JSON line, which is where Docker's clients expect
 * it.
 */
export async function streamJson(
  { response }: Pick<EngineRequestContext, 'response'>,
  work: (write: (value: object) => void) => Promise<void>,
): Promise<void> {
  const write = (value: object): void => {
    if (!response.headersSent) response.writeHead(200, { 'Content-Type': 'application/json' })
    response.write(`${JSON.stringify(value)}\r\n`)
  }
  try {
    await work(write)
  } catch (error) {
    if (!response.headersSent || !(error instanceof Error)) throw error
    write({ errorDetail: { message: error.message }, error: error.message })
  }
  response.end()
}
