// Logs an error if the machine is short of memory, or if the kernel has killed a process for lack of
// memory, so that `agent status` reports it. A container that exceeds its own limit is not a problem
// of the machine, and is reported with its task.

import { freemem, totalmem, uptime } from 'node:os'
import { incidentMs } from '../../core/base/bugs.ts'
import type { Log } from '../../core/base/log-record.ts'
import { countOomKills, type OomKill, readOomKills } from '../../net/linux/oom-kills.ts'
import type { ShortageWatch } from '../containers/runtime/shortage-watch.ts'

export interface MemoryFacts {
  /** Returns the time since the boot, from which the clock of the kernel's log can drift. */
  readonly nowMs: () => number
  readonly availableBytes: () => number
  readonly totalBytes: () => number
  readonly countKills: () => number
  readonly readKills: () => readonly OomKill[]
}

/**
 * Memory is low below both of these values. The kernel then keeps evicting the code of running
 * programs, which stalls the machine long before any process is killed.
 */
const low = { share: 0.1, bytes: 100e6 } as const
/** A shorter shortage, such as during the start of a container, is not reported. */
const lowMsMin = 25_000
/** The shortage is over when the available memory exceeds the limit by this factor. */
const recoveredFactor = 1.5

export const realKernel: MemoryFacts = {
  nowMs: () => uptime() * 1000,
  availableBytes: freemem,
  totalBytes: totalmem,
  countKills: countOomKills,
  readKills: readOomKills,
}

/**
 * Returns a function that checks the memory, and that the caller must call periodically. Only the
 * built-in runtime provides `containers`.
 */
export function watchMemory(
  log: Log,
  kernel: MemoryFacts,
  containers?: Omit<ShortageWatch, 'close'>,
): () => void {
  /** The kills that were seen so far. It is undefined before the first check. */
  let seen: { readonly count: number; readonly untilMs: number } | undefined
  let lowSinceMs: number | undefined
  let isReported = false
  return () => {
    checkKills()
    checkAvailable()
  }

  function checkKills(): void {
    const count = kernel.countKills()
    if (count === seen?.count) return
    // The first check includes the recent past, because the victim may have been the agent itself.
    const fromMs = seen?.untilMs ?? kernel.nowMs() - incidentMs
    const kills = count === 0 ? [] : kernel.readKills()
    seen = { count, untilMs: kills.at(-1)?.atMs ?? seen?.untilMs ?? 0 }
    for (const { atMs, pid, name, isAtLimit, containerId: id } of kills) {
      if (atMs <= fromMs || isAtLimit) continue
      const place = id && ` in container ${containers?.nameOf(id) ?? id.slice(0, 12)}`
      log('error', 'memory.process-killed', { reason: `${name} (PID ${pid})${place ?? ''}` })
    }
  }

  function checkAvailable(): void {
    const nowMs = kernel.nowMs()
    const { availableBytes, limitBytes, scope } = findScarcest()
    if (availableBytes >= limitBytes * (isReported ? recoveredFactor : 1)) {
      if (isReported) log('info', 'memory.recovered', { availableBytes })
      lowSinceMs = undefined
      isReported = false
      return
    }
    lowSinceMs ??= nowMs
    if (isReported || nowMs - lowSinceMs < lowMsMin) return
    isReported = true
    const shortage = `less than ${Math.round(limitBytes / 1e6)} MB is available${scope}`
    const reason = [shortage, containers?.describeLargest('memory')].filter(Boolean).join(', and ')
    log('error', 'memory.low', { reason, availableBytes })
  }

  /** Because of the agent's reserve, containers can be short of memory while the machine is not. */
  function findScarcest(): Pool {
    const machine = poolOf(kernel.availableBytes(), kernel.totalBytes(), '')
    const share = containers?.memoryShare()
    if (share === undefined) return machine
    const shared = poolOf(share.limit - share.used, share.limit, ' to containers')
    const slackOf = ({ availableBytes, limitBytes }: Pool): number => availableBytes / limitBytes
    return slackOf(shared) < slackOf(machine) ? shared : machine
  }
}

export function isMemoryShort(kernel: MemoryFacts): boolean {
  const { availableBytes, limitBytes } = poolOf(kernel.availableBytes(), kernel.totalBytes(), '')
  return availableBytes < limitBytes
}

interface Pool {
  readonly availableBytes: number
  /** The pool is low below this value. */
  readonly limitBytes: number
  readonly scope: string
}

function poolOf(availableBytes: number, totalBytes: number, scope: string): Pool {
  return { availableBytes, limitBytes: Math.min(low.bytes, low.share * totalBytes), scope }
}
