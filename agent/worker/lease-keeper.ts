// Tracks the node's lease (core/object/lease.ts) with a clock that keeps running while the machine
// is suspended.
//
// The expiry time is also written to a file, so that a restarted agent knows whether existing
// containers may keep running. The file is on a tmpfs. It is written at most a few times a second,
// and only while a task depends on the lease. A file from an earlier boot counts as an expired
// lease.
//
// The longer lease for an announced restart is in a second file, which only the next run of the
// agent uses.

import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { restartGraceMs } from '../../core/object/agent-restart.ts'
import { graceHeartbeats } from '../../core/object/lease.ts'
import { bootId } from '../base/boot-id.ts'
import type { Clock } from '../base/clock.ts'
import { rmSync } from '../base/startup-files.ts'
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
  /**
   * Saves the lease for the next run of the agent, after the managers have acknowledged an
   * announcement of a restart that was sent at `sentAtMs` (Clock.bootMs).
   */
  readonly extendForRestart: (sentAtMs: number) => Promise<void>
  /**
   * Shortens the lease of a restart to the usual grace period. Call this before asking for a
   * session, because the managers may open the session even if their response is lost.
   */
  readonly endRestart: () => void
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
  const restartPath = `${path}.restart`
  let endsAtMs = -Infinity
  let renewedAtMs = -Infinity
  /** The usual length of the lease, which depends on the cluster's heartbeat period. */
  let usualMs = 0
  let isForRestart = false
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
      const parse = (text: string): SavedLease => parseLease(text, boot)
      const restart = files.look(restartPath, parse)
      rmSync(restartPath, { force: true })
      isForRestart = restart.type === 'value'
      const found = isForRestart ? restart : files.read(path, { parse, remedy })
      if (found.type === 'value') ({ endsAtMs, usualMs } = found.value)
      look()
    },
    renew: (sentAtMs, heartbeatMs) => {
      // The latest message decides, because a shorter heartbeat period also shortens the lease.
      if (sentAtMs < renewedAtMs) return
      renewedAtMs = sentAtMs
      usualMs = graceHeartbeats * heartbeatMs
      endsAtMs = sentAtMs + usualMs
      look()
      if (options.isNeeded()) files.writeSoon(path, `${boot} ${endsAtMs}\n`)
    },
    extendForRestart: async (sentAtMs) => {
      if (isOver || !options.isNeeded()) return
      endsAtMs = sentAtMs + Math.max(restartGraceMs, usualMs)
      await files.write(restartPath, `${boot} ${endsAtMs} ${usualMs}\n`).catch((error: unknown) => {
        log('warn', 'storage.not-written', { path: restartPath, reason: reasonOf(error) })
      })
    },
    endRestart: () => {
      if (!isForRestart) return
      isForRestart = false
      endsAtMs = Math.min(endsAtMs, clock.bootMs() + usualMs)
      look()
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

interface SavedLease {
  readonly endsAtMs: number
  readonly usualMs: number
}

/** Parses a lease file. A lease from an earlier boot has expired. */
function parseLease(text: string, boot: string): SavedLease {
  const [, ofBoot, endsAtMs, usualMs = 0] =
    /^(\S*) (\d+(?:\.\d+)?)(?: (\d+(?:\.\d+)?))?\n$/.exec(text) ?? []
  if (endsAtMs === undefined) throw new Error(`it contains ${JSON.stringify(text.slice(0, 100))}`)
  const isOfThisBoot = boot !== '' && ofBoot === boot
  return { endsAtMs: isOfThisBoot ? Number(endsAtMs) : -Infinity, usualMs: Number(usualMs) }
}
