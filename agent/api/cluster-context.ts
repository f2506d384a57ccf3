// Defines the dependencies that all handlers of cluster routes receive along with the request.

import type { Log } from '../../core/base/log-record.ts'
import type { ControlApi } from './backend.ts'
import type { EventLog } from './event-log.ts'
import type { RequestContext } from './http/request-context.ts'
import type { EngineProxy } from './proxy/engine.ts'
import type { RemoteContainers } from './proxy/remote-containers.ts'

export interface ApiContext {
  readonly backend: ControlApi
  readonly engine: EngineProxy
  readonly remote: RemoteContainers
  readonly events: EventLog
  readonly log: Log
}

export interface ClusterRequestContext extends RequestContext {
  readonly api: ApiContext
}
