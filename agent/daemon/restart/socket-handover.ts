// Passes the listening sockets from one run of the agent to the next. The same steps serve an
// execve, a restart by the init system, and the return to the old executable after a failed upgrade.
//
//   old agent   start the holder --> stop accepting --> finish requests --> exit or execve
//   new agent   copy the sockets --> adopt containers --> accept --> end the holder
//
// An agent on trial keeps a holder until the trial ends, because the agent may still crash.

import { reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { existsSync } from '../../../net/linux/kernel-files.ts'
import {
  closeUnclaimedSockets,
  finishServing,
  inheritSockets,
  keptSockets,
  servingPhase,
  startServing,
  stopServing,
  watchKeptSockets,
} from '../../../net/linux/sockets/kept-sockets.ts'
import type { Clock } from '../../base/clock.ts'

export interface SocketHandover {
  /** Call it when the daemon has started. */
  readonly start: (node: { readonly hasWorker: boolean }) => void
  /**
   * Starts a holder that lives for `holdSeconds`, stops accepting clients and lets their requests
   * finish. Without `holdSeconds`, it makes sure that the ports close with the daemon. Never throws.
   */
  readonly close: (holdSeconds: number | undefined) => Promise<void>
}

export interface SocketHandoverOptions {
  readonly socketPath: string
  readonly isOnTrial: () => boolean
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'steadyMs'>
  readonly log: Log
}

/** This covers the longest trial and the start of the old executable. */
const trialHoldSeconds = 600
const trialCheckMs = 250
/** Clients are let in after this time, even if the container engine has not responded. */
const readyMsMax = 15_000
/** Standalone containers and ports in host mode may ask for their sockets a little later. */
const unclaimedMs = 3_000
const finishMsMax = 2_000
const finishCheckMs = 20

/** Returns the path of the file that exists while a holder has this agent's sockets. */
export function holderPathOf(socketPath: string): string {
  return `${socketPath}.holder`
}

/** Ends a holder that an agent has left behind, so that the ports are free. */
export async function freeHeldSockets(socketPath: string): Promise<void> {
  const path = holderPathOf(socketPath)
  if (existsSync(path)) (await import('./socket-holder.ts')).endHolder(path)
}

/**
 * Takes over the sockets of the previous run, if there are any. Call it while holding the lock of
 * the state directory, and before any port is opened.
 */
export async function openSocketHandover(options: SocketHandoverOptions): Promise<SocketHandover> {
  const { socketPath, isOnTrial, clock, log } = options
  const path = holderPathOf(socketPath)
  const holder = existsSync(path) || isOnTrial() ? await import('./socket-holder.ts') : undefined
  const timers = new Map<string, () => void>()
  const after = (name: string, ms: number, act: () => void): void => {
    timers.get(name)?.()
    timers.set(name, clock.after(ms, act))
  }
  const attempt = (act: () => void): boolean => {
    try {
      act()
      return true
    } catch (error) {
      log('warn', 'sockets.not-kept', { reason: reasonOf(error) })
      return false
    }
  }
  /** Ends the holder, or replaces it during a trial if the sockets have changed. */
  let hasChanged = true
  const follow = (): void => {
    if (isOnTrial()) {
      if (hasChanged) attempt(() => holder?.holdSockets(path, keptSockets(), trialHoldSeconds))
      hasChanged = false
      return after('follow', trialCheckMs, follow)
    }
    watchKeptSockets(undefined)
    attempt(() => holder?.endHolder(path))
  }
  const onChange = (): void => {
    hasChanged = true
    if (servingPhase() !== 'serving' || timers.has('follow')) return
    after('follow', 0, follow)
    after('unclaimed', unclaimedMs, closeUnclaimedSockets)
  }
  if (holder !== undefined) {
    if (!attempt(() => inheritSockets(holder.copyHeldSockets(path)))) holder.endHolder(path)
    log('info', 'sockets.inherited', { count: keptSockets().length })
    watchKeptSockets(onChange)
    onChange()
  }
  return {
    start: ({ hasWorker }) => {
      if (servingPhase() === 'waiting') after('ready', hasWorker ? readyMsMax : 0, startServing)
    },
    close: async (holdSeconds) => {
      watchKeptSockets(undefined)
      for (const cancel of timers.values()) cancel()
      if (holdSeconds === undefined) {
        attempt(() => holder?.endHolder(path))
        return closeUnclaimedSockets()
      }
      const { holdSockets } = await import('./socket-holder.ts')
      if (attempt(() => holdSockets(path, keptSockets(), holdSeconds)))
        await finishRequests(options)
    },
  }
}

async function finishRequests({ clock, log }: SocketHandoverOptions): Promise<void> {
  stopServing()
  const beganMs = clock.steadyMs()
  // The first check also tells the web thread to stop accepting. The pause after the last check
  // lets the last responses reach other nodes.
  for (let isDone = false; !isDone; ) {
    const elapsedMs = clock.steadyMs() - beganMs
    if (elapsedMs >= finishMsMax) return log('info', 'sockets.requests-interrupted', {})
    isDone = finishServing(elapsedMs)
    await clock.sleep(finishCheckMs)
  }
}
