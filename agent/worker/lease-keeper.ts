// Tracks the node's lease (core/object/lease.ts) with a clock that keeps running while the machine
// is suspended.
//
// The expiry time is also written to a file, so that a restarted agent knows whether existing
// containers may keep running. The file is on a tmpfs. It is written at most a few times a second,
// and only while a task depends on the lease. A file from an earlier boot counts as an expired
// lease.

import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { graceHeartbeats } from '../../core/object/lease.ts'
import { bootId } from '../base/boot-id.ts'
import type { Clock } from '../base/clock.ts'
import type { Damages } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { DurableFiles } from '../storage/durable-files.ts'

export interface LeaseKeeperOptions {
  readonly path: string
  /** Reports whether any task depends on the lease. */
  readonly isNeeded: () => boolean
  readonly onRenewed: () => void
  readonly onEnded: () => void
  readonly clock: Clock
  readonly log: Log
  readonly damages: Damages
}

export interface LeaseKeeper {
  /**
   * Loads the lease that was saved before the agent restarted, and calls `onRenewed` if the lease
   * is still valid. Call this once, before any other method.
   */
  readonly start: () => void
  /**
   * Renews the lease after the cluster has responded to a message sent at `sentAtMs`
   * (Clock.bootMs).
   */
  readonly renew: (sentAtMs: number, heartbeatMs: number) => void
  /** Returns the milliseconds since the lease expired, or 0 while it is valid. */
  readonly overMs: () => number
  readonly erase: () => void
  readonly close: () => void
}

/**
 * The maximum interval between checks for an expired lease. A single timer is not enough, because
 * timers stop while the machine is suspended. Each lease renewal also counts as a check, so an idle
 * agent needs no extra wake-ups if its lease is renewed every second.
 */
const lookMsMax = 1_500

export function createLeaseKeeper(options: LeaseKeeperOptions): LeaseKeeper {
  const { path, clock, log, damages } = options
  const files = new DurableFiles({ disk: realDisk, damages, log })
  const boot = bootId()
  let endsAtMs = -Infinity
  let isOver = true
  let isClosed = false
  let cancel: (() => void) | undefined

  const look = (): void => {
    cancel?.()
    if (isClosed) return
    const leftMs = endsAtMs - clock.bootMs()
    if (leftMs > 0) {
      cancel = clock.after(Math.min(leftMs, lookMsMax), look)
      if (isOver) {
        isOver = false
        options.onRenewed()
      }
    } else if (!isOver) {
      isOver = true
      if (options.isNeeded()) log('warn', 'lease.ended', { overMs: Math.round(-leftMs) })
      options.onEnded()
    }
  }
  return {
    start: () => {
      const remedy =
        'tasks that depend on the lease of this node are stopped until a manager responds; the damaged file can be removed'
      const found = files.read(path, { parse: (text) => parseEnd(text, boot), remedy })
      endsAtMs = found.type === 'value' ? found.value : -Infinity
      look()
    },
    renew: (sentAtMs, heartbeatMs) => {
      const nextMs = sentAtMs + graceHeartbeats * heartbeatMs
      if (nextMs <= endsAtMs) return
      endsAtMs = nextMs
      look()
      if (options.isNeeded()) files.writeSoon(path, `${boot} ${endsAtMs}\n`)
    },
    overMs: () => Math.max(0, clock.bootMs() - endsAtMs),
    erase: () => {
      files.remove(path).catch((error: unknown) => {
        log('warn', 'lease.not-erased', { path, reason: reasonOf(error) })
      })
    },
    close: () => {
      isClosed = true
      cancel?.()
    },
  }
}

/** Parses the expiry time from the lease file. A lease from an earlier boot has expired. */
function parseEnd(text: string, boot: string): number {
  const [, ofBoot, endsAtMs] = /^(\S*) (\d+(?:\.\d+)?)\n$/.exec(text) ?? []
  if (endsAtMs === undefined) throw new Error(`it contains ${JSON.stringify(text.slice(0, 100))}`)
  return boot !== '' && ofBoot === boot ? Number(endsAtMs) : -Infinity
}
