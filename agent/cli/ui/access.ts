// Who may look: links, and the keys that they buy.
//
//   makeLink --secret--> the terminal --> a browser --buyKey, once, within 10 minutes--> key --enter, each request

import { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { Clock } from '../../base/clock.ts'

export interface Access {
  /** The secret of a new link. With `userId` it holds only for a browser of that user of this machine. */
  readonly makeLink: (userId?: number) => string
  /** Spends the link. Throws unauthenticated, or resource-exhausted, and then the link still holds. */
  readonly buyKey: (secret: string, askUserId: () => Promise<number | undefined>) => Promise<string>
  /** A request begins; returns what to call at its end. Throws unauthenticated. */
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

/** `remedy` ends each refusal: how to come by a new link. */
export function createAccess(clock: Pick<Clock, 'bootMs' | 'randomBytes'>, remedy: string): Access {
  let links: readonly Link[] = []
  /** The one that was seen last is the last. */
  let browsers: readonly Browser[] = []
  const draw = (count: number): string =>
    Buffer.from(clock.randomBytes(count)).toString('base64url')
  const findLink = (secret: string): Link | undefined =>
    links.find((link) => isSame(link.secret, secret) && clock.bootMs() < link.endMs)

  /** Nobody says when a browser is closed: the one that has not asked for longest gives way. */
  const makeRoom = (): void => {
    if (browsers.length < limits.uiBrowsersMax) return
    const idle = browsers.find(({ requests }) => requests === 0)
    if (idle === undefined) {
      const message = `${limits.uiBrowsersMax} browsers show this page, and no more can: close it in one of them, then open this link again`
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
    buyKey: async (secret, askUserId) => {
      const userId = findLink(secret)?.userId === undefined ? undefined : await askUserId()
      // Looked for again: another request may have spent it meanwhile.
      const link = findLink(secret)
      if (link === undefined || link.userId !== userId) {
        const why = `this link was used before, or is over ${limits.uiLinkMs / 60_000} minutes old`
        throw new CodedError('unauthenticated', `${why}: ${remedy}`)
      }
      makeRoom()
      links = links.filter((other) => other !== link)
      const browser = { key: draw(keyBytes), requests: 0 }
      browsers = [...browsers, browser]
      return browser.key
    },
    enter: (key) => {
      const browser = browsers.find((known) => isSame(known.key, key))
      if (browser === undefined) {
        throw new CodedError('unauthenticated', `this browser has no key that holds: ${remedy}`)
      }
      browsers = [...browsers.filter((other) => other !== browser), browser]
      browser.requests += 1
      return () => {
        browser.requests -= 1
      }
    },
  }
}

/** In a time that does not tell how much of a guess was right. */
function isSame(known: string, given: string): boolean {
  let difference = known.length ^ given.length
  for (let at = 0; at < known.length; at++) {
    difference |= known.charCodeAt(at) ^ given.charCodeAt(at)
  }
  return difference === 0
}
