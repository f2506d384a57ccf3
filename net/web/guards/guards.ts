// Decides whether a request may reach its task. The steps run in this order, and each step can
// answer the request itself:
//
//   blocked? --> allow list --> redirect to HTTPS --> password --> forward authentication --> task

import { clientAddressOf, isSecure } from '../forwarded.ts'
import { busy, type LocalResponse } from '../local-responses.ts'
import { fieldOf, type RequestHead, withoutFields } from '../message.ts'
import { type Guards, isAmong, type RoutedRequest } from '../sites.ts'
import type { AuthServer } from './auth-server.ts'
import type { PasswordChecker } from './basic-auth.ts'
import type { ForwardAuthenticator, GuardedRequest } from './forward-auth.ts'

/** The functions and state of the web proxy that the guards use. */
export interface GuardHost {
  readonly checkPassword: PasswordChecker['check']
  readonly authenticator: ForwardAuthenticator
}

/** Applies the guards of a route, and either answers the request or calls `admit`. */
export function guardRequest(host: GuardHost, guards: Guards, request: GuardedRequest): void {
  const { exchange, head, found } = request
  const { basicAuth } = found.route
  const answer = refusalOf(guards, head, found) ?? redirectOf(head, found)
  if (answer !== undefined) return exchange.answer(answer)
  const { authServer } = guards
  if (authServer !== undefined) exchange.isForged = authServer.isForgedTrailer
  if (basicAuth === undefined) return authenticate(host, authServer, request)
  const authorization = fieldOf(head.fields, 'authorization')
  const onVerdict = exchange.awaitVerdict((verdict) => {
    if (verdict !== 'right')
      return exchange.answer(verdict === 'busy' ? busy : askForPassword(basicAuth.realm))
    // Only one Authorization header has been checked. Any other Authorization headers are
    // unverified, so the task must not receive them.
    const fields = withoutFields(head.fields, (one) => one === 'authorization')
    if (!basicAuth.isRemoved) fields.push('Authorization', authorization ?? '')
    authenticate(host, authServer, { ...request, head: { ...head, fields } })
  })
  host.checkPassword(basicAuth, authorization, found.origin.address, onVerdict)
}

function authenticate(
  host: GuardHost,
  server: AuthServer | undefined,
  request: GuardedRequest,
): void {
  if (server === undefined) request.admit(request.head)
  else host.authenticator.check(server, request)
}

function refusalOf(
  { blockedBy, networks }: Guards,
  head: RequestHead,
  { origin, route }: RoutedRequest,
): LocalResponse | undefined {
  if (blockedBy !== undefined) {
    const reason = blockedBy.replaceAll(/[^ -~]/g, '?')
    return { status: 503, text: `access to this site cannot be checked: ${reason}` }
  }
  if (networks === undefined) return undefined
  const address = clientAddressOf(head, origin, route.upstream.proxies)
  if (address !== undefined && isAmong(networks, address)) return undefined
  return { status: 403, text: `access from ${address ?? 'an unknown address'} is not allowed` }
}

/** Returns the redirect to HTTPS or to the path with a trailing slash, if the request needs one. */
export function redirectOf(head: RequestHead, found: RoutedRequest): LocalResponse | undefined {
  const { route, site, name, origin, withSlash } = found
  const hasHttps = route.http === 'redirect' && site.certificate?.isStandIn === false
  if (hasHttps && !isSecure(head, origin))
    return isGrpc(head) ? grpcNeedsTls(name) : redirectToHttps(name, head.target)
  return withSlash !== undefined && isPageRequest(head) ? redirect(withSlash) : undefined
}

/**
 * Reports whether the response may be a page with relative links. Other requests are not redirected
 * to add a slash, because API and WebSocket clients often do not follow redirects.
 */
function isPageRequest({ method, upgrade }: RequestHead): boolean {
  return (method === 'GET' || method === 'HEAD') && upgrade === undefined
}

function isGrpc({ fields }: RequestHead): boolean {
  return /^application\/grpc(?:[+;]|$)/i.test(fieldOf(fields, 'content-type') ?? '')
}

/**
 * Builds a gRPC error with the status FAILED_PRECONDITION. gRPC clients follow no redirects, and
 * show only the message in these fields ("Trailers-Only" in gRPC's PROTOCOL-HTTP2.md).
 */
function grpcNeedsTls(name: string): LocalResponse {
  const message = `${name} requires TLS; connect to port 443 with TLS, or set the label skep.host.http=serve on the service`
  const fields = ['grpc-status', '9', 'grpc-message', message]
  return { status: 200, text: '', fields, contentType: 'application/grpc' }
}

function redirectToHttps(name: string, target: string): LocalResponse {
  return redirect(
    `https://${name.includes(':') ? `[${name}]` : name}${target === '*' ? '' : target}`,
  )
}

/**
 * Builds a redirect. The response has a max-age, because browsers would otherwise keep using the
 * cached redirect even after the service's labels have changed.
 */
function redirect(place: string): LocalResponse {
  return { status: 308, text: place, fields: ['Location', place, 'Cache-Control', 'max-age=3600'] }
}

function askForPassword(realm: string): LocalResponse {
  const quoted = realm.replaceAll(/[^ -~]/g, '?').replaceAll(/["\\]/g, '\\$&')
  const fields = ['WWW-Authenticate', `Basic realm="${quoted}", charset="UTF-8"`]
  return { status: 401, text: 'a user name and password are required', fields }
}
