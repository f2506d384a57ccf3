// Chooses a task for each request of one client connection. It is used for h2c tasks, because a
// gRPC client sends all its calls on one connection, and for new sticky sessions, because a CDN
// sends the requests of many users on one connection.
//
// The requests rotate through a window of the tasks, so a client needs a bounded number of links.
// If the service has more tasks than fit into the window, the window moves on by one task every
// second. A long-lived client therefore reaches every task.

import type { TaskId } from '../../core/base/id.ts'
import { highest } from '../balance/backend.ts'
import type { TaskList } from '../balance/web/web-messages.ts'

/** The size of the window. Each task in the window costs the client a link. */
export const windowTasksMax = 16
const windowMoveMs = 1_000

/** The web proxy's view of one upstream's tasks. */
export class UpstreamTasks {
  list: TaskList = { choices: [], cookieEntries: new Map() }
  /** The tasks by their entry in a sticky cookie. */
  byCookieEntry: ReadonlyMap<string, TaskId> = new Map()
  /** The position at which the next client starts, so that short-lived clients take turns too. */
  nextStart = 0

  set(list: TaskList): void {
    this.list = list
    this.byCookieEntry = new Map([...list.cookieEntries].map(([taskId, entry]) => [entry, taskId]))
  }

  /** Returns the task for `skep.ingress.affinity=client`, which is the same on every node. */
  ofClient(address: string): TaskId | undefined {
    return highest(this.list.choices, address)?.taskId
  }
}

export class Rotation {
  #start: number
  #step = 0
  #movedAtMs: number

  constructor(tasks: UpstreamTasks, nowMs: number) {
    this.#start = tasks.nextStart++
    this.#movedAtMs = nowMs
  }

  /** Returns the task for the next request, or undefined if the upstream has no task. */
  next({ list: { choices } }: UpstreamTasks, nowMs: number): TaskId | undefined {
    if (choices.length === 0) return undefined
    if (this.#step >= Math.min(choices.length, windowTasksMax)) {
      this.#step = 0
      if (choices.length > windowTasksMax && nowMs - this.#movedAtMs >= windowMoveMs) {
        this.#start += 1
        this.#movedAtMs = nowMs
      }
    }
    return choices[(this.#start + this.#step++) % choices.length]?.taskId
  }
}
