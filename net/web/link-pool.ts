// Manages the links (connections to tasks) from one client connection to one upstream, and the
// requests that are waiting for a link. An HTTP/1.1 client needs one link. An HTTP/2 client needs
// one per concurrent request, unless the task also uses HTTP/2.

import type { TaskId } from '../../core/base/id.ts'
import type { LinkRequest, TaskLink, TaskLinks } from './task-links.ts'

export interface LinkUser {
  /**
   * True if the request cannot be retried. An idle connection is risky for such a request, because
   * the task might have just closed it.
   */
  readonly isFragile: boolean
  /**
   * The task on which this request has already failed. The retry needs a new connection, preferably
   * to another task.
   */
  readonly avoided: TaskId | undefined
  /**
   * Called once with a connection to a task, or with undefined if no connection can be established.
   */
  readonly onLink: (link: TaskLink | undefined) => void
}

export interface LinkPoolOptions extends Omit<LinkRequest, 'avoided' | 'onDialed' | 'onClosed'> {
  readonly links: TaskLinks
  /** Reserves a file descriptor for each task connection that is open or being opened. */
  readonly places: { readonly take: () => boolean; readonly giveBack: () => void }
}

/**
 * A request that cannot be retried reuses a connection only if that connection has been idle for no
 * longer than this. Servers close idle connections without warning after 2 s (gunicorn) or 5 s
 * (Node, Apache).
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

  /** True if no connection to a task is open or being opened. */
  get isEmpty(): boolean {
    return this.#open.length + this.#dialing.size === 0
  }

  /** Returns an open task connection that can take the request now, if there is one. */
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
   * Queues a request until a connection to a task is available. The request's `onLink` is called
   * later, unless the request is removed from the queue first. Returns false if no file descriptor
   * is free for a new connection.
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
    // This loop runs while too few connection attempts are in progress for the waiting requests.
    // Each iteration either starts another attempt or fails a request.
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
