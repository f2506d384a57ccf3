// Manages the links (connections to tasks) from one client connection to one upstream, and the
// requests that are waiting for a link. An HTTP/1.1 client needs one link. An HTTP/2 client needs
// one per concurrent request, unless the task also uses HTTP/2.

import type { TaskId } from '../../core/base/id.ts'
import type { LinkRequest, TaskLink, TaskLinks } from './task-links.ts'

export interface LinkUser {
  /**
   * True if the request cannot be retried. Such a request would fail if it was sent on an idle link
   * that the task has just closed.
   */
  readonly isFragile: boolean
  /**
   * A task that has failed this request. The request then needs a new link, preferably to another
   * task.
   */
  readonly avoided: TaskId | undefined
  /** Called once with a link, or with undefined if no link can be established. */
  readonly onLink: (link: TaskLink | undefined) => void
}

export interface LinkPoolOptions extends Omit<LinkRequest, 'avoided' | 'onDialed' | 'onClosed'> {
  readonly links: TaskLinks
  /** Reserves a descriptor for each link that is open or being dialed. */
  readonly places: { readonly take: () => boolean; readonly giveBack: () => void }
}

/**
 * A request that cannot be retried uses only links that were active this recently. Servers close
 * idle connections without warning after 2 s (gunicorn) or 5 s (Node, Apache).
 */
const freshMsMax = 1_000

export class LinkPool {
  options: LinkPoolOptions
  readonly #open: TaskLink[] = []
  readonly #waiting: LinkUser[] = []
  readonly #dialing = new Set<number>()

  constructor(options: LinkPoolOptions) {
    this.options = options
  }

  /** True if no link is open or being dialed. */
  get isEmpty(): boolean {
    return this.#open.length + this.#dialing.size === 0
  }

  /** Returns an open link that can take the request now, if there is one. */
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

  /**
   * Queues a request. Its `onLink` is called later, unless the request is removed from the queue
   * first. Returns false if no descriptor is free for a link.
   */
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

  /** Closes all links after the client has disconnected. */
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
    // Some waiting requests may have no connection attempt in progress. Each of those either starts
    // a new attempt or fails.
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
