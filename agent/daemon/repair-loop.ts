// Upkeep: what the agent has written into this host's kernel stays there. Other programs take it away: a restart
// of the firewall flushes all rules, systemd-networkd removes those that it does not know, `sysctl --system` turns
// forwarding off.
//
//   the kernel tells of a change --0.2 s--> look, and write again what is missing
//   nothing is told --a minute----------> the same: of some parameters there is no news
//
// Who has written something knows what must be there and offers a `Mend`; this file only says when.

import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Clock } from '../base/clock.ts'

/** Puts back what is missing, and names it. Throws the kernel's errors, and those of node:fs. */
export type Repairer = () => readonly string[]

export interface RepairLoopOptions {
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
  /** All that there are now; one that fails holds up no other. */
  readonly repairers: () => readonly Repairer[]
  /** Calls back when something may be missing. Throws unavailable. */
  readonly watch: (onChange: () => void) => void
}

/** Changes come in groups: the next ones of a flush are on their way. */
const settleMs = 200
const lookMsMax = 60_000
/** Between two looks; twice as long each time that something was missing, should somebody insist. */
const pauseMsMin = 1_000
/**
 * Our own changes are told too, and a look costs more with each container and network: the pause is at least so many
 * times the last look, up to the bound.
 */
const pausePerLook = 50
const restMsMax = 10_000
/** Nobody insists who was quiet for so long. */
const peaceMs = 300_000

/** Returns what stops it. */
export function startRepairLoop({ clock, log, repairers, watch }: RepairLoopOptions): () => void {
  let [lookedAtMs, repairedAtMs, pauseMs] = [-Infinity, -Infinity, pauseMsMin]
  let restMs = 0
  let failure = ''
  let isSoon = false
  let isStopped = false
  let cancel = clock.after(lookMsMax, look)
  try {
    watch(onChange)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    log('info', 'upkeep.no-news', { reason: error.message })
  }
  return () => {
    isStopped = true
    cancel()
  }

  function onChange(): void {
    if (isSoon || isStopped) return
    isSoon = true
    cancel()
    const dueMs = lookedAtMs + Math.max(pauseMs, restMs)
    cancel = clock.after(Math.max(settleMs, dueMs - clock.steadyMs()), look)
  }

  function look(): void {
    isSoon = false
    cancel = clock.after(lookMsMax, look)
    lookedAtMs = clock.steadyMs()
    const repaired: string[] = []
    const failures: string[] = []
    for (const repair of repairers()) {
      try {
        repaired.push(...repair())
      } catch (error) {
        if (!isOfSystem(error)) throw error
        // The kernel has no memory for an answer, /proc/sys cannot be written: the next look may have more luck.
        failures.push(error.message)
      }
    }
    restMs = Math.min(restMsMax, (clock.steadyMs() - lookedAtMs) * pausePerLook)
    const reason = failures.join('; ')
    if (reason !== '' && reason !== failure) log('warn', 'upkeep.failed', { reason })
    failure = reason
    if (repaired.length > 0) {
      log('warn', 'upkeep.mended', { what: repaired.join(', ') })
      pauseMs = Math.min(lookMsMax, pauseMs * 2)
      repairedAtMs = lookedAtMs
    } else if (lookedAtMs - repairedAtMs > peaceMs) pauseMs = pauseMsMin
  }
}

/** True for what a system call has refused, ours or one of node:fs; anything else is a bug. */
function isOfSystem(error: unknown): error is Error {
  return error instanceof CodedError || (error instanceof Error && 'errno' in error)
}
