// Defines the dependencies that all handlers of cluster routes receive along with the request.

import type { IncomingMessage } from 'node:http'
import type { Duplex } from 'node:stream'
import { CodedError } from '../../core/base/error.ts'
import { limits } from '../../core/base/limits.ts'
import type { Log } from '../../core/base/log-record.ts'
import { sanitizeText } from '../../core/base/text.ts'
import type { Author, Rights } from '../../core/object/access/author.ts'
import type { LocalImages } from '../containers/neighbor-images.ts'
import type { ControlApi } from './backend.ts'
import type { EventLog } from './event-log.ts'
import { param, type RequestContext } from './http/request-context.ts'
import type { Router } from './http/router.ts'
import type { LookUpImage } from './proxy/distribution.ts'
import type { EngineProxy } from './proxy/engine.ts'
import type { RemoteContainers } from './proxy/remote-containers.ts'

export interface ApiContext {
  readonly backend: ControlApi
  readonly engine: EngineProxy
  /** Resolves an image in place of the engine. It is absent if the engine spares the pull limit itself. */
  readonly lookUpImage?: LookUpImage | undefined
  readonly registry?: LocalImages['registry'] | undefined
  readonly remote: RemoteContainers
  readonly events: EventLog
  readonly log: Log
  /** The directory whose disk holds the data of interrupted pushes. */
  readonly stateDirectory: string | undefined
  /** Describes the client. The field is absent for the local socket, which may do everything. */
  readonly access?: Access
}

export interface Access {
  readonly author: Author
  readonly rights: Rights
  /** The backend whose views are not limited to the author's stack. */
  readonly unscoped: ControlApi
}

/** Decides which requests of a client are served. */
export interface Gate {
  /** Throws if the client may not send the request. A request without a route goes to the engine. */
  readonly findRoute: Router<{ readonly api: ApiContext }>
  readonly mayUseEngine: () => boolean
}

/** A request that upgrades its connection. `id` is the parameter in its path. */
export interface UpgradeRequest {
  readonly id: string
  readonly request: IncomingMessage
  readonly client: { readonly socket: Duplex; readonly head: Buffer }
}

export interface ClusterRequestContext extends RequestContext {
  readonly api: ApiContext
}

/**
 * Reports whether the client has a role below `admin`. Such a client sees nothing of the engine's own
 * containers and networks.
 */
export function isRestricted({ api: { access } }: ClusterRequestContext): boolean {
  return access !== undefined && access.rights.role !== 'admin'
}

/** Returns the stack to which the client is limited, if the client has the role `deploy`. */
export function stackOf({ api: { access } }: ClusterRequestContext): string | undefined {
  return access?.rights.role === 'deploy' ? access.rights.stack : undefined
}

/** Returns the dependencies with a view of the whole cluster. The caller must filter its response. */
export function unscoped(api: ApiContext): ApiContext {
  return api.access === undefined ? api : { ...api, backend: api.access.unscoped }
}

/** Returns the stack in the request's path. Throws if the name is invalid, or is not the client's own. */
export function stackParam(call: ClusterRequestContext): string {
  const [stack, own] = [param(call), stackOf(call)]
  if (stack.includes('/') || stack.length > limits.nameCharactersMax) {
    throw new CodedError(
      'bad-request',
      `invalid stack name "${sanitizeText(stack, 80)}": use at most ${limits.nameCharactersMax} characters, without "/"`,
    )
  }
  if (own === undefined || own === stack) return stack
  throw new CodedError('forbidden', `this key is for stack ${own}: use a key for stack ${stack}`)
}
