// Runs the built-in engine, which replaces Docker on nodes without Docker. The engine is an HTTP
// server with its own socket. The rest of the agent treats this server like any other engine. The
// agent forwards requests to the server, and merges the server's object lists and events with those
// of the cluster.
//
//   docker CLI --> agent.sock (agent/api) --pass-through--> engine.sock (here) --> runtime, images

import { type IncomingMessage, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { apiVersionDefault, apiVersionNewest } from '../../base/api-version.ts'
import { rmSync } from '../../base/startup-files.ts'
import { createHttpListener } from '../http/http-listener.ts'
import { answerRequest, type HttpApi } from '../http/request-handler.ts'
import { pathOf, splitVersion } from '../http/version.ts'
import { createAttachPipes } from './attach-pipes.ts'
import { startAutoRemove } from './auto-remove.ts'
import { EngineEvents } from './event-history.ts'
import { createExecutions } from './executions.ts'
import type { EngineParts } from './request-context.ts'
import { ContainerRestarts } from './restarts.ts'
import { findEngineRoute } from './routes.ts'
import { reportRuntimeEvents } from './runtime-events.ts'

/**
 * How long to keep reading the body of a rejected request, such as an archive upload. A client that
 * is still sending would otherwise see a closed connection instead of the error.
 */
const unreadBodyMsMax = 5_000

export interface EngineServer {
  readonly close: () => Promise<void>
}

/**
 * Starts the server. Only root may open the socket, because access to it is equivalent to root
 * access to the machine.
 */
export async function startEngineServer(
  runtime: Pick<EngineParts, 'images' | 'runtime' | 'clock' | 'log' | 'labels'>,
  socketPath: string,
): Promise<EngineServer> {
  const parts: EngineParts = {
    ...runtime,
    attachments: createAttachPipes(runtime.runtime.containers),
    events: new EngineEvents(runtime.clock),
    executions: createExecutions(runtime),
    restarts: new ContainerRestarts(runtime),
  }
  const stopReporting = reportRuntimeEvents(parts)
  parts.restarts.start()
  const stopRemoving = startAutoRemove(parts)
  const http = httpApi(parts)
  const listener = createHttpListener({
    settings: { requestTimeout: 0, shouldUpgradeCallback: canUpgrade },
    answer: (request, response) => answerRequest(http, { request, response }),
    upgrade: async (request, { socket, head }) => {
      const response = answerOn(socket, request)
      if (response === undefined) return
      if (head.length > 0) socket.unshift(head)
      await answerRequest(http, { request, response, socket })
    },
    log: parts.log,
  })
  rmSync(socketPath, { force: true })
  await listener.listen(socketPath)
  return {
    close: () => {
      stopRemoving()
      stopReporting()
      parts.restarts.close()
      return listener.close(0)
    },
  }
}

function canUpgrade({ method = 'GET', url = '/' }: IncomingMessage): boolean {
  return findEngineRoute(method, pathOf(splitVersion(url).rest))?.route.canUpgrade === true
}

/**
 * Creates an ordinary HTTP response object for an upgrade request. The handler uses this response
 * unless it accepts the upgrade with `hijack` (raw-stream.ts). If an earlier response on the
 * connection is unfinished, this function closes the connection and returns undefined.
 */
function answerOn(socket: Duplex, request: IncomingMessage): ServerResponse | undefined {
  const response = new ServerResponse(request)
  response.shouldKeepAlive = false
  response.on('error', () => socket.destroy()).on('finish', () => socket.end())
  try {
    response.assignSocket(socket as Socket)
    return response
  } catch (error) {
    if (codeOf(error) !== 'ERR_HTTP_SOCKET_ASSIGNED') throw error
    socket.destroy()
    return undefined
  }
}

function httpApi(parts: EngineParts): HttpApi<{ readonly parts: EngineParts }> {
  return {
    findRoute: findEngineRoute,
    shared: { parts },
    negotiate: async (asked) => asked ?? apiVersionDefault,
    answerUnrouted: async ({ method, url = '/' }) => {
      const what = `${method} ${pathOf(splitVersion(url).rest)}`
      throw new CodedError('not-supported', `${what} is not offered by the built-in runtime`)
    },
    setHeaders: (response) => response.setHeader('Api-Version', apiVersionNewest),
    formatError: reasonOf,
    logFailure: ({ url }, { status, message, error }) => {
      if (status !== 500) return
      const stack = error instanceof Error ? error.stack : undefined
      // An expected error, such as a command that cannot be started, concerns only the client.
      const isExpected = error instanceof CodedError && error.code !== 'internal'
      parts.log(isExpected ? 'warn' : 'error', 'engine.failed', { path: url, message, stack })
    },
    unreadBodyMsMax,
  }
}
