// Serves the API with the rights of one author: the holder of an access key, or the deployment of a
// followed stack. Three checks apply, and each of them denies by default:
//
//   request --> the route's role (this file) --> the handler, which reads the stack's view
//               (stack-backend.ts) --> the leader, which authorizes each command

import type { Duplex } from 'node:stream'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { rightsOf, withAuthor } from '../../../core/command/access/authored.ts'
import type { Author, Rights } from '../../../core/object/access/author.ts'
import { formatRoleRefusal } from '../../base/error-texts.ts'
import type { ApiContext, Gate } from '../cluster-context.ts'
import type { HttpListener } from '../http/http-listener.ts'
import { createRouter } from '../http/router.ts'
import { findClusterRoute, routes } from '../routes.ts'
import { withOverrides } from './authored.ts'
import { imageRoutes } from './image-lookup.ts'
import { takingTurns } from './large-requests.ts'
import { stackBackend } from './stack-backend.ts'

/** The interval between the checks whether the author of an open connection still has rights. */
const checkMs = 500
/**
 * The number of failed checks in a row that close the connection. A key that has just revoked itself
 * still receives the response.
 */
const refusedChecksMax = 2
/** The same number while the node has no cluster state, for example during a recovery. */
const unansweredChecksMax = 60
/** The number of refusals that are logged for one connection, so that a loop cannot fill the log. */
const loggedRefusalsMax = 20

/** The image routes come first, because one of them replaces a route for administrators. */
const classified = [...imageRoutes, ...routes]
const findRestrictedRoute = createRouter(classified)

export interface ScopedServerOptions {
  /** The daemon's dependencies, without any restriction. */
  readonly api: ApiContext
  readonly createListener: (api: ApiContext, gate: Gate) => HttpListener
}

/** Serves HTTP on the connection, and resolves when the connection has closed. */
export async function serveScoped(
  { api, createListener }: ScopedServerOptions,
  connection: Duplex,
  author: Author,
): Promise<void> {
  if (connection.destroyed) return
  // The role of an author never changes, so the later checks only find out whether it has ended. If
  // the first check fails, every request on this connection receives its error.
  const first = currentRights(api, author)
  const check = (): Rights | CodedError =>
    first instanceof CodedError ? first : currentRights(api, author)
  const rights: Rights = first instanceof CodedError ? { role: 'read' } : first
  const logged = refusalLogger(api, author)
  const gate: Gate = {
    mayUseEngine: () => rights.role === 'admin' && !(check() instanceof CodedError),
    findRoute: (method, path) => {
      const request = `${method} ${sanitizeText(path, 200)}`
      const now = check()
      if (now instanceof CodedError) throw logged(request, now)
      if (rights.role === 'admin') return findClusterRoute(method, path)
      const found = findRestrictedRoute(method, path)
      const role = classified.find((route) => route === found?.route)?.role ?? 'admin'
      if (role === 'any' || role === rights.role)
        return found && author.type === 'key' ? takingTurns(found, author.id) : found
      const text = formatRoleRefusal(request, rights.role, role)
      throw logged(request, new CodedError('forbidden', text))
    },
  }
  const authored = withOverrides(api.backend, {
    submit: async (command) =>
      api.backend
        .submit(withAuthor(api.backend.stale().view, author, command))
        .catch((error: unknown) => {
          throw hasCode(error, 'forbidden', 'unauthenticated') ? logged(command.type, error) : error
        }),
  })
  const backend = rights.role === 'deploy' ? stackBackend(authored, rights.stack) : authored
  const access = { author, rights, unscoped: authored }
  createListener({ ...api, backend, access }, gate).accept(connection)
  await closeWithRights(connection, check)
}

/** Returns the author's rights according to this manager's state, or the reason for having none. */
function currentRights({ backend }: ApiContext, author: Author): Rights | CodedError {
  try {
    // The view contains times of day, so it is compared with the leader's time of day.
    const { view } = backend.stale()
    if (view.cluster() !== undefined) return rightsOf(view, author, backend.leaderTime().nowMs)
    return new CodedError('unavailable', 'the manager has not loaded the cluster state')
  } catch (error) {
    if (error instanceof CodedError) return error
    throw error
  }
}

/** Closes the connection, and with it all open requests, when the author's rights have ended. */
async function closeWithRights(
  connection: Duplex,
  check: () => Rights | CodedError,
): Promise<void> {
  let failures = 0
  const { promise, resolve, reject } = Promise.withResolvers<unknown>()
  const timer = setInterval(() => {
    try {
      const result = check()
      failures = result instanceof CodedError ? failures + 1 : 0
      const isRefused = hasCode(result, 'unauthenticated')
      if (failures >= (isRefused ? refusedChecksMax : unansweredChecksMax)) connection.destroy()
    } catch (error) {
      // An exception in a timer would end the daemon.
      reject(error)
      connection.destroy()
    }
  }, checkMs)
  connection.once('close', resolve)
  await promise.finally(() => clearInterval(timer))
}

/** Returns a function that writes a refusal to the agent's log and returns the error. */
function refusalLogger(
  { backend, log }: ApiContext,
  author: Author,
): (request: string, error: CodedError) => CodedError {
  let count = 0
  return (request, error) => {
    if (++count > loggedRefusalsMax) return error
    const reason = error.message
    const key =
      author.type === 'key' && backend.state().isManager
        ? backend.stale().view.get('credential', author.id)?.name
        : undefined
    log('warn', 'access.refused', { ...author, key, request, reason })
    return error
  }
}
