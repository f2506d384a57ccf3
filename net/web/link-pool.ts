// The links of one client connection to one upstream, and its requests that wait for one. A client of HTTP/1.1 needs
// one link; one of HTTP/2 as many as it has requests at a time, unless the task speaks HTTP/2 as well.

import type { TaskId } from '../../core/base/id.ts'
import type { LinkRequest, TaskLink, TaskLinks } from './task-links.ts'

export interface LinkUser {
  /** It cannot be sent again, should the task have closed a kept link just now. */
  readonly isFragile: boolean
  /** Has broken it off: it wants a new link, to another task if there is one. */
  readonly avoided: TaskId | undefined
  /** Once; undefined: there is none to be had. */
  readonly onLink: (link: TaskLink | undefined) => void
}

export interface LinkPoolOptions extends Omit<LinkRequest, 'avoided' | 'onDialed' | 'onClosed'> {
  readonly links: TaskLinks
  /** Of descriptors, for each link that is open or dialed. */
  readonly places: { readonly take: () => boolean; readonly giveBack: () => void }
}

/** Servers close kept connections after 2 s (gunicorn) or 5 s (Node, Apache), and say nothing of it before. */
const freshMsMax = 1_000

export class LinkPool {
  options: LinkPoolOptions
  readonly #open: TaskLink[] = []
  readonly #waiting: LinkUser[] = []
  readonly #dialing = new Set<number>()

  constructor(options: LinkPoolOptions) {
    this.options = options
  }

  /** It has no link, and dials none. */
  get isEmpty(): boolean {
    return this.#open.length + this.#dialing.size === 0
  }

  /** One that has room now, if there is any. */
  find(user: LinkUser): TaskLink | undefined {
    if (user.avoided !== undefined) return undefined
    const isShared = this.options.protocol === 'h2c'
    for (let at = this.#open.length - 1; at >= 0; at--) {
      const link = this.#open[at]
      if (link?.connection.hasRoom !== true) continue
      const { stream } = link
      if (!user.isFragile || isShared || stream.nowMs() - stream.activeAtMs < freshMsMax)
        return link
      link.connection.retire()
    }
    return undefined
  }

  /** Its `onLink` is called later, unless it leaves before. False: there is no descriptor for it. */
  wait(user: LinkUser): boolean {
    if (this.#dialing.size < this.#needed(this.#waiting.length + 1) && !this.#dial(user))
      return false
    this.#waiting.push(user)
    return true
  }

  leave(user: LinkUser): void {
    const at = this.#waiting.indexOf(user)
    if (at >= 0) this.#waiting.splice(at, 1)
  }

  /** Its client is gone, and so are the requests. */
  close(): void {
    const { links, places } = this.options
    for (const id of this.#dialing) {
      links.cancel(id)
      places.giveBack()
    }
    this.#dialing.clear()
    for (const { connection } of [...this.#open]) connection.retire()
  }

  #needed(waitingCount: number): number {
    return this.options.protocol === 'h2c' ? Math.min(1, waitingCount) : waitingCount
  }

  #dial({ avoided }: LinkUser): boolean {
    const { links, places, upstream, pair, policy, protocol, serverName } = this.options
    if (!places.take()) return false
    const id = links.dial({
      upstream,
      pair,
      policy,
      protocol,
      serverName,
      avoided,
      onDialed: (link) => {
        this.#dialing.delete(id)
        if (link === undefined) places.giveBack()
        else this.#open.push(link)
        this.#hand(link)
      },
      onClosed: (link) => {
        this.#open.splice(this.#open.indexOf(link), 1)
        places.giveBack()
      },
    })
    this.#dialing.add(id)
    return true
  }

  #hand(link: TaskLink | undefined): void {
    const waiting = this.#waiting
    while (link?.connection.hasRoom === true && waiting.length > 0) waiting.shift()?.onLink(link)
    // Those for whom nothing is being dialed any more.
    for (
      let [user] = waiting;
      this.#dialing.size < this.#needed(waiting.length);
      [user] = waiting
    ) {
      if (link === undefined || user === undefined || !this.#dial(user)) {
        waiting.shift()?.onLink(undefined)
      }
    }
  }
}
