// Keeps the web proxy informed about the tasks of the upstreams for which the proxy chooses a task
// for each request. These are the upstreams of routes that use h2c or a sticky cookie. The web
// proxy needs no list for other upstreams, because the ingress chooses a task for each link.

import type { TaskId } from '../../../core/base/id.ts'
import type { HostSite, HostTable } from '../../../core/dispatch/host-table.ts'
import { sha256 } from '../../secure/crypto.ts'
import type { BackendPool, TaskBackend } from '../backend.ts'
import { cookieTagLength, cookieTaskLength, type WebCommand } from './web-messages.ts'

export interface TaskListOptions {
  readonly poolOf: (upstream: string) => BackendPool | undefined
  readonly nowMs: () => number
  readonly send: (command: WebCommand) => void
}

interface Watched {
  readonly serviceName: string
  /** A summary of the list that was sent last. */
  sent: string | undefined
}

export class TaskLists {
  readonly #options: TaskListOptions
  readonly #watched = new Map<string, Watched>()

  constructor(options: TaskListOptions) {
    this.#options = options
  }

  /** Sends the lists that the table's routes need, and withdraws all other lists. */
  setTable({ sites, upstreams }: HostTable): void {
    const keys = keysOf(sites)
    for (const upstream of this.#watched.keys()) {
      if (keys.has(upstream)) continue
      this.#watched.delete(upstream)
      this.#options.send({ type: 'tasks', upstream, list: undefined })
    }
    for (const { key, serviceName } of upstreams) {
      if (!keys.has(key) || this.#watched.get(key)?.serviceName === serviceName) continue
      this.#watched.set(key, { serviceName, sent: undefined })
      this.refresh(key)
    }
  }

  /** Sends the changed lists of one service, or of all services if no name is given. */
  refreshAll(serviceName?: string): void {
    for (const [upstream, watched] of this.#watched) {
      if (serviceName === undefined || serviceName === watched.serviceName) this.refresh(upstream)
    }
  }

  /** Sends the upstream's list if that list has changed. */
  refresh(upstream: string): void {
    const watched = this.#watched.get(upstream)
    if (watched === undefined) return
    const { poolOf, nowMs, send } = this.#options
    const pool = poolOf(upstream)
    const all = pool?.all().filter(({ isChosen }) => isChosen) ?? []
    const choices = pool?.choices(nowMs()) ?? []
    const summary = `${all.map(taskIdOf)} ${choices.map(taskIdOf)}`
    if (summary === watched.sent) return
    watched.sent = summary
    const cookieTag = digest(watched.serviceName, cookieTagLength)
    const list = {
      choices: choices.map(({ place, hash }) => ({ taskId: place.taskId, hash })),
      cookieEntries: new Map(
        all.map(taskIdOf).map((taskId) => [taskId, cookieTag + digest(taskId, cookieTaskLength)]),
      ),
    }
    send({ type: 'tasks', upstream, list })
  }
}

function keysOf(sites: readonly HostSite[]): ReadonlySet<string> {
  const keys = new Set<string>()
  for (const { routes } of sites) {
    for (const { upstream, protocol, stickyCookie } of routes) {
      if (protocol === 'h2c' || stickyCookie !== undefined) keys.add(upstream)
    }
  }
  return keys
}

function taskIdOf({ place }: TaskBackend): TaskId {
  return place.taskId
}

/**
 * Browsers keep these digests, and nodes of different versions must agree on them. Changing this
 * function would end all sticky sessions.
 */
function digest(text: string, length: number): string {
  return Buffer.from(sha256(Buffer.from(`skep sticky ${text}`)))
    .toString('hex')
    .slice(0, length)
}
