// Adds alert handling to the manager's state machine, and sends the notifications that the state
// machine requests. The code for both jobs is loaded when the first alert target appears in the
// Raft log, so a cluster without alert targets spends no memory on that code.

import { type Bugs, incidentMs } from '../../core/base/bugs.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { AlertRunner } from '../../core/machine/alert-runner.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import type { NotifyEffect } from '../../core/machine/manager-events.ts'
import { isAlertTarget } from '../../core/object/alert.ts'
import type { ClusterObject } from '../../core/object/object.ts'
import type { Clock } from '../base/clock.ts'
import { Feature } from '../base/feature.ts'
import { localOffsetMs } from '../base/time-zones.ts'
import type { Notifier } from '../outbound/notifier.ts'
import type { ManagerHost } from './manager-host.ts'

export interface AlertsOptions {
  readonly machine: Pick<ManagerMachine, 'addAlerts'>
  readonly host: Pick<ManagerHost, 'view' | 'watch' | 'dispatch'>
  readonly clock: Clock
  readonly log: Log
  readonly bugs: Bugs
}

export interface Alerts {
  readonly tell: (effect: NotifyEffect) => void
  /** Sends an alert if this is the only manager, unless its agent will return automatically. */
  readonly announceStop: (willReturn: () => Promise<boolean>) => Promise<void>
  readonly close: () => void
}

/** A target delays the agent's stop by at most this long. It gets a missed alert after the next start. */
const stopAlertMsMax = 4_000
const pollMs = 20

export function startAlerts({ machine, host, clock, log, bugs }: AlertsOptions): Alerts {
  let runner: AlertRunner | undefined
  const feature = new Feature<Notifier>({
    subject: 'the alerts',
    clock,
    bugs,
    open: async (scope) => {
      const { AlertRunner } = await import('../../core/machine/alert-runner.ts')
      const { Notifier } = await import('../outbound/notifier.ts')
      machine.addAlerts((context, clock) => {
        runner = new AlertRunner(context, { clock, utcOffsetMs: localOffsetMs })
        return runner
      })
      return new Notifier({ clock: scope.clock, log })
    },
    close: (notifier) => notifier.close(),
    resume: () => wake(),
  })
  const wake = (): void => host.dispatch({ type: 'ticked', nowMs: clock.nowMs(), ticks: 0 })
  const load = (): void => {
    stopWatching()
    feature.tell(wake)
  }
  const stopWatching = host.watch((applied) => {
    if (applied.some(({ after }) => needsAlerts(after))) load()
  })
  // The watcher is not called for objects that are restored from a snapshot, so also check the
  // objects that are already in the store.
  if ([host.view.cluster(), ...host.view.all('secret')].some(needsAlerts)) load()
  let isClosed = false
  return {
    tell: ({ deliveryId, target, message }) => {
      // A delivery that throws counts as failed, so that it is repeated and other targets continue.
      void feature
        .load()
        .then((notifier) => notifier.deliver(target, message))
        .catch((error: unknown) => {
          if (!isClosed) bugs.report(`the alert receiver ${target.name}`, error, incidentMs)
          return { reason: 'a bug in Skep prevented the delivery', isRefusal: false }
        })
        .then((fault) => host.dispatch({ type: 'told', nowMs: clock.nowMs(), deliveryId, fault }))
    },
    announceStop: async (willReturn) => {
      if (runner?.isOnlySender !== true || (await willReturn())) return
      runner.announceStop()
      wake()
      const untilMs = clock.steadyMs() + stopAlertMsMax
      while (runner.isSending && clock.steadyMs() < untilMs) await clock.sleep(pollMs)
    },
    close: () => {
      isClosed = true
      stopWatching()
      void feature.close()
    },
  }
}

/**
 * Reports whether the object is an alert target or holds leftover state about alert deliveries.
 * Such state is left over if the targets were removed while an agent of an older version was the
 * leader. The code for alerts must then be loaded to clear that state.
 */
function needsAlerts(object: ClusterObject | undefined): boolean {
  if (object?.kind === 'cluster') return object.told !== undefined
  return object?.kind === 'secret' && isAlertTarget(object.spec)
}
