// Finds the TCP ports on which containers listen, for host name routes that do not specify a port.
// The kernel sends no event when a program starts listening, so this file polls. A new container is
// polled often, and then less often over time. Polling stops once the container listens on exactly
// one port and has been running for a while.

import { formatIp } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import type { TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import type { WatchedContainer } from '../../core/machine/worker-events.ts'
import { isOnLoopback, type OpenSocket } from '../../core/object/port-check.ts'
import { type Listening, listeningSettleMs } from '../../core/object/task.ts'
import { usualResolvers } from '../../net/dns/redirect.ts'
import {
  listeningSockets,
  unconnectedUdpSockets,
} from '../../net/linux/netlink/listening-sockets.ts'
import type { Clock } from '../base/clock.ts'

export interface ListenerWatchOptions {
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  /** Called with a container's listening ports, initially and whenever they change. */
  readonly onSeen: (container: WatchedContainer, listening: Listening) => void
}

interface Watch {
  readonly container: WatchedContainer
  readonly sinceMs: number
  seen: Listening | undefined
  cancel: () => void
}

const pauseMsMin = 50
const pauseMsMax = 5_000
/**
 * Until a listening port is found, the polling interval is this fraction of the time spent waiting
 * so far. A task's first requests are therefore delayed by at most this fraction of its startup
 * time.
 */
const waitShare = 0.1

export class ListenerWatch {
  readonly #options: ListenerWatchOptions
  readonly #watches = new Map<TaskId, Watch>()

  constructor(options: ListenerWatchOptions) {
    this.#options = options
  }

  /** Replaces the set of watched containers. It never calls `onSeen` synchronously. */
  set(containers: readonly WatchedContainer[]): void {
    const pids = new Map(containers.map(({ taskId, pid }) => [taskId, pid]))
    for (const [taskId, { container, cancel }] of this.#watches) {
      if (pids.get(taskId) === container.pid) continue
      cancel()
      this.#watches.delete(taskId)
    }
    const { clock } = this.#options
    for (const container of containers) {
      if (this.#watches.has(container.taskId)) continue
      const cancel = clock.after(0, () => this.#look(watch))
      const watch: Watch = { container, sinceMs: clock.steadyMs(), seen: undefined, cancel }
      this.#watches.set(container.taskId, watch)
    }
  }

  close(): void {
    this.set([])
  }

  #look(watch: Watch): void {
    const { clock, onSeen } = this.#options
    const before = watch.seen
    const seen = readListening(watch.container.pid) ?? before
    watch.seen = seen
    const ageMs = clock.steadyMs() - watch.sinceMs
    const isFound = seen?.ports.length === 1
    if (!isFound || ageMs < listeningSettleMs) {
      const pauseMs = Math.min(
        Math.max(isFound ? ageMs : ageMs * waitShare, pauseMsMin),
        pauseMsMax,
      )
      watch.cancel = clock.after(pauseMs, () => this.#look(watch))
    }
    if (seen !== undefined && !equal(seen, before)) onSeen(watch.container, seen)
  }
}

/** Returns the sockets of a container's programs, or undefined if the container has exited. */
export function containerSockets(
  pid: number,
  protocol: OpenSocket['protocol'],
): readonly OpenSocket[] | undefined {
  const sockets = protocol === 'tcp' ? listeningSockets(pid) : unconnectedUdpSockets(pid)
  return sockets?.flatMap(({ ip, port, isIp6Only }) => {
    // Java binds IPv6 sockets to mapped IPv4 addresses.
    const isMapped = ip.version === 6 && ip.value >> 32n === 0xffffn
    const address = formatIp(isMapped ? { version: 4, value: ip.value & 0xffff_ffffn } : ip)
    // Ignore the DNS sockets that the engine and the agent open inside the container's namespace.
    if (usualResolvers.includes(address)) return []
    return { port, protocol, address, ...defined({ isIp6Only }) }
  })
}

function readListening(pid: number): Listening | undefined {
  const sockets = containerSockets(pid, 'tcp')
  if (sockets === undefined) return undefined
  const portsOf = (isHidden: boolean): readonly number[] => {
    const ports = sockets.filter((each) => isOnLoopback(each) === isHidden).map(({ port }) => port)
    return [...new Set(ports)].sort((a, b) => a - b).slice(0, limits.listeningPortsMax)
  }
  const ports = portsOf(false)
  return { ports, loopbackPorts: ports.length === 0 ? portsOf(true) : [] }
}
