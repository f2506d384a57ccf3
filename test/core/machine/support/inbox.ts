// Simulates alert targets in virtual time. The inbox records each message and responds as the test
// specifies.

import { encodeText } from '../../../../core/base/text.ts'
import type { Command } from '../../../../core/command/command.ts'
import { AlertRunner } from '../../../../core/machine/alert-runner.ts'
import type { ManagerMachine } from '../../../../core/machine/manager.ts'
import type { NotifyEffect } from '../../../../core/machine/manager-events.ts'
import { type AlertMessage, alertLabel, type TargetFault } from '../../../../core/object/alert.ts'

export interface Arrival {
  readonly atMs: number
  readonly target: string
  readonly message: AlertMessage | undefined
}

export class Inbox {
  /** The runner of the manager that was started last. */
  runner: AlertRunner | undefined
  readonly arrivals: Arrival[] = []
  /** All delivery attempts, including those that failed. */
  readonly tries: Arrival[] = []
  /** The error that each failing target returns, by the name of its secret. */
  readonly faults = new Map<string, TargetFault>()
  /** How long a target takes to respond. */
  answerMs = 100

  /** Adds the alert runner to a manager, as the agent does when a target exists. */
  attach(machine: ManagerMachine): void {
    machine.addAlerts((context, clock) => {
      this.runner = new AlertRunner(context, { clock, utcOffsetMs: () => 0 })
      return this.runner
    })
  }

  take({ target, message }: NotifyEffect, atMs: number): TargetFault | undefined {
    const fault = this.faults.get(target.name)
    this.tries.push({ atMs, target: target.name, message })
    if (fault === undefined) this.arrivals.push({ atMs, target: target.name, message })
    return fault
  }

  messages(target = 'phone'): readonly AlertMessage[] {
    return this.arrivals.flatMap((each) => (each.target === target ? (each.message ?? []) : []))
  }

  texts(target = 'phone'): readonly string[] {
    return this.messages(target).map(({ text }) => text)
  }
}

/** Returns the command that creates an alert target. */
export function targetOf(
  name: string,
  format = 'webhook',
  url = 'https://hook.example/x',
): Command {
  const spec = { name, labels: { [alertLabel]: format }, data: encodeText(url) }
  return { type: 'secret.create', spec }
}
