// Manages the links (connections to tasks) from one client connection to one upstream, and the
// requests that are waiting for a link. An HTTP/1.1 client needs one link. An HTTP/2 client needs
// one per concurrent request, unless the task also uses HTTP/2.
//
// An ordinary request takes any free link, and the ingress chooses the task of each new link.
// For a request to an h2c task or with a sticky session, the pool first chooses the task, and then
// finds or opens a link to that task.

import type { TaskId } from '../../core/base/id.ts'
import type { StickySession } from './sticky-session.ts'
import { Rotation, windowTasksMax } from './task-choice.ts'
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
  /** Present if the request's route has a sticky cookie. */
  readonly session?: StickySession | undefined
  /** The task that `find` has chosen for the request. It is undefined if any task will do. */
  wanted?: TaskId | undefined
  /**
   * Called once with a connection to a task, or with undefined if no connection can be established.
   */
  readonly onLink: (link: TaskLink | undefined) => void
}

export interface LinkPoolOptions
  extends Omit<LinkRequest, 'avoided' | 'wanted' | 'onDialed' | 'onClosed'> {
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
  /** The wanted task of each connection attempt, by the attempt's ID. */
  readonly #dialing = new Map<number, TaskId | undefined>()
  #rotation: Rotation | undefined

  constructor(options: LinkPoolOptions) {
    this.options = options
  }

  /** True if no connection to a task is open or being opened. */
  get isEmpty(): boolean {
    return this.#open.length + this.#dialing.size === 0
  }

  /** Returns an open task connection that can take the request now, if there is one. */
  find(user: LinkUser): TaskLink | undefined {
    const isShared = this.options.protocol === 'h2c'
    if (isShared || user.session !== undefined) user.wanted = this.#choose(user)
    if (user.avoided !== undefined) return undefined
    const { wanted } = user
    for (let at = this.#open.length - 1; at >= 0; at--) {
      const link = this.#open[at]
      if (wanted !== undefined && link?.taskId !== wanted) continue
      if (link?.connection.hasRoom !== true) continue
      const { stream } = link
      if (!user.isFragile || isShared || stream.nowMs() - stream.activeAtMs < freshMsMax)
        return link
      link.connection.retire()
    }
    return undefined
  }

  /**
   * Queues a request for which `find` has returned no link. The request's `onLink` is called when a
   * link is available, unless the request is removed from the queue first. Returns false if no file
   * descriptor is free for a new connection and no open link can take the request instead.
   */
  wait(user: LinkUser): boolean {
    this.#waiting.push(user)
    if (!this.#lacksDial(user.wanted) || this.#dial(user)) return true
    this.#waiting.pop()
    const link = this.#findSubstitute(user)
    if (link !== undefined) user.onLink(link)
    return link !== undefined
  }

  leave(user: LinkUser): void {
    const at = this.#waiting.indexOf(user)
    if (at >= 0) this.#waiting.splice(at, 1)
  }

  /** Closes all links after the client has disconnected. */
  close(): void {
    const { links, places } = this.options
    for (const id of this.#dialing.keys()) {
      links.cancel(id)
      places.giveBack()
    }
    this.#dialing.clear()
    for (const { connection } of [...this.#open]) connection.retire()
  }

  /** Returns the task for a request, or undefined if the ingress should choose the task. */
  #choose({ session, avoided }: LinkUser): TaskId | undefined {
    const { links, upstream, policy, pair } = this.options
    const tasks = links.tasksOf(upstream)
    if (tasks === undefined) return undefined
    const own = session?.findTask(tasks)
    if (own !== undefined || avoided !== undefined) return own
    if (policy.affinity === 'client') return tasks.ofClient(pair.source.address)
    this.#rotation ??= new Rotation(tasks, links.nowMs)
    return this.#rotation.next(tasks, links.nowMs)
  }

  /** Returns a link to any task, for an h2c request that cannot get a link to its own task. */
  #findSubstitute({ session }: LinkUser): TaskLink | undefined {
    const { protocol, policy } = this.options
    if (protocol !== 'h2c' || session !== undefined || policy.affinity === 'client')
      return undefined
    return this.#open.find(({ connection }) => connection.hasRoom)
  }

  /** Reports whether the requests that are waiting for this task need another connection attempt. */
  #lacksDial(wanted: TaskId | undefined): boolean {
    let needed = 0
    for (const user of this.#waiting) if (user.wanted === wanted) needed += 1
    if (this.options.protocol === 'h2c') needed = Math.min(1, needed)
    for (const dialed of this.#dialing.values()) if (dialed === wanted) needed -= 1
    return needed > 0
  }

  #dial({ avoided, wanted }: LinkUser): boolean {
    const { links, places, upstream, pair, policy, protocol, serverName } = this.options
    if (!places.take()) return false
    const id = links.dial({
      upstream,
      pair,
      policy,
      protocol,
      serverName,
      avoided,
      wanted,
      onDialed: (link) => {
        this.#dialing.delete(id)
        if (link === undefined) places.giveBack()
        else this.#open.push(link)
        this.#hand(link, wanted)
        if (link !== undefined && (wanted !== undefined || protocol === 'h2c')) this.#trim(link)
      },
      onClosed: (link) => {
        this.#open.splice(this.#open.indexOf(link), 1)
        places.giveBack()
      },
    })
    this.#dialing.set(id, wanted)
    return true
  }

  /**
   * Gives the result of a connection attempt to the requests that are waiting for `wanted`. If that
   * task did not answer, the link leads to another task.
   */
  #hand(link: TaskLink | undefined, wanted: TaskId | undefined): void {
    for (;;) {
      const user = this.#waiting.find((one) => one.wanted === wanted)
      if (user === undefined) return
      const hasRoom = link?.connection.hasRoom === true
      if (!hasRoom && !this.#lacksDial(wanted)) return
      if (!hasRoom && link !== undefined && this.#dial(user)) continue
      this.leave(user)
      user.onLink(hasRoom ? link : this.#findSubstitute(user))
    }
  }

  /**
   * Closes the idle links that a new link makes unnecessary. These are other h2c links to the same
   * task, and the least recently used links that do not fit into the window of tasks.
   */
  #trim(added: TaskLink): void {
    const isShared = this.options.protocol === 'h2c'
    const idle = this.#open
      .filter((link) => link !== added && link.connection.isIdle && link.connection.hasRoom)
      .sort((a, b) => b.stream.activeAtMs - a.stream.activeAtMs)
    let kept = 1
    for (const { taskId, connection } of idle) {
      if ((isShared && taskId === added.taskId) || kept >= windowTasksMax) connection.retire()
      else kept += 1
    }
  }
}
