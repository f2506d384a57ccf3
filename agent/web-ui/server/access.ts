// Controls access to `agent ui`. A browser exchanges the secret of a one-time link for a key, and
// then sends the key with every request.
//
//   makeLink --secret--> terminal --> browser --redeemLink (once, within 10 minutes)--> key --> enter (on every request)

import { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { Clock } from '../../base/clock.ts'
import { type KeyResponse, keyHeader } from '../browser/protocol.ts'
import { userIdOf } from './local-browser.ts'
import type { PageRoute, PageRoutes, PageSite } from './server.ts'

/** Returns the site of `agent ui`, whose browsers all share the same routes. */
export function localSite(
  access: Access,
  {
    files,
    routes,
    host,
    onBug,
  }: Pick<PageSite, 'files' | 'onBug'> & { readonly routes: PageRoutes; readonly host: string },
): PageSite {
  const message =
    'the web UI must be opened by its IP address; use the link exactly as agent ui prints it, or give the web UI a domain with "agent ui enable DOMAIN"'
  return {
    files,
    screen: ({ headers }) =>
      isAllowedHost(headers.host ?? '', host) ? undefined : { status: 421, message },
    openRoutes: { key: keyRoute(access) },
    onBug,
    bugRemedy: 'the terminal of agent ui shows the error',
    enter: async ({ headers }) => ({ routes, leave: access.enter(`${headers[keyHeader]}`) }),
  }
}

/**
 * Reports whether the Host header names this server. Other domain names are rejected to prevent DNS
 * rebinding. Any port is accepted, because `ssh -L` can forward from a different port.
 */
function isAllowedHost(header: string, host: string): boolean {
  const name = header.replace(/:\d{1,5}$/, '').toLowerCase()
  return ['127.0.0.1', 'localhost', '[::1]', host.includes(':') ? `[${host}]` : host].includes(name)
}

/** Returns the route that exchanges the secret of a link for a session key. */
function keyRoute(access: Access): PageRoute<'key'> {
  return async ({ secret }, call) => {
    const key = await access.redeemLink(secret, () => userIdOf(call.socket))
    call.sendJson({ key } satisfies KeyResponse)
  }
}

export interface Access {
  /**
   * Creates a one-time login link and returns its secret. If `userId` is given, only a browser run
   * by that local user can use the link.
   */
  readonly makeLink: (userId?: number) => string
  /**
   * Exchanges the secret of a one-time login link for a session key. Throws `unauthenticated` for
   * an invalid link. Throws `resource-exhausted` if too many browsers are connected, in which case
   * the link remains valid.
   */
  readonly redeemLink: (
    secret: string,
    askUserId: () => Promise<number | undefined>,
  ) => Promise<string>
  /**
   * Registers the start of a request, and returns a function to call when the request finishes.
   * Throws `unauthenticated` for an unknown session key.
   */
  readonly enter: (key: string) => () => void
}

interface Link {
  readonly secret: string
  readonly endMs: number
  readonly userId: number | undefined
}

interface Browser {
  readonly key: string
  requests: number
}

const secretBytes = 12
const keyBytes = 32

/**
 * Creates the access control of the web UI. `remedy` explains how to get a new login link, and is
 * appended to every authentication error.
 */
export function createAccess(clock: Pick<Clock, 'bootMs' | 'randomBytes'>, remedy: string): Access {
  let links: readonly Link[] = []
  /** The browsers that have a session key, ordered from the least to the most recently active. */
  let browsers: readonly Browser[] = []
  const draw = (count: number): string =>
    Buffer.from(clock.randomBytes(count)).toString('base64url')
  const findLink = (secret: string): Link | undefined =>
    links.find((link) => isSame(link.secret, secret) && clock.bootMs() < link.endMs)

  /**
   * If the maximum number of browsers is reached, evicts the browser that has been idle the
   * longest. The server cannot tell when a browser was closed. Without eviction, closed browsers
   * would count toward the maximum forever.
   */
  const evictIdleBrowser = (): void => {
    if (browsers.length < limits.uiBrowsersMax) return
    const idle = browsers.find(({ requests }) => requests === 0)
    if (idle === undefined) {
      const message = `the web UI is already open in ${limits.uiBrowsersMax} browsers, which is the limit; close it in one of them, then open this link again`
      throw new CodedError('resource-exhausted', message)
    }
    browsers = browsers.filter((browser) => browser !== idle)
  }

  return {
    makeLink: (userId) => {
      const link = { secret: draw(secretBytes), endMs: clock.bootMs() + limits.uiLinkMs, userId }
      links = [...links, link].slice(-limits.uiBrowsersMax)
      return link.secret
    },
    redeemLink: async (secret, askUserId) => {
      const userId = findLink(secret)?.userId === undefined ? undefined : await askUserId()
      // Look up the one-time link again, because another request may have used it during the await.
      const link = findLink(secret)
      if (link === undefined || link.userId !== userId) {
        const why = `this link has already been used or is more than ${limits.uiLinkMs / 60_000} minutes old`
        throw new CodedError('unauthenticated', `${why}: ${remedy}`)
      }
      evictIdleBrowser()
      links = links.filter((other) => other !== link)
      const browser = { key: draw(keyBytes), requests: 0 }
      browsers = [...browsers, browser]
      return browser.key
    },
    enter: (key) => {
      const browser = browsers.find((known) => isSame(known.key, key))
      if (browser === undefined) {
        throw new CodedError('unauthenticated', `this browser is not signed in: ${remedy}`)
      }
      browsers = [...browsers.filter((other) => other !== browser), browser]
      browser.requests += 1
      return () => {
        browser.requests -= 1
      }
    },
  }
}

/**
 * Compares two secrets in constant time, so that the timing does not reveal how much of a guess was
 * correct.
 */
function isSame(known: string, given: string): boolean {
  let difference = known.length ^ given.length
  for (let at = 0; at < known.length; at++) {
    difference |= known.charCodeAt(at) ^ given.charCodeAt(at)
  }
  return difference === 0
}
