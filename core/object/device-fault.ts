// The fault of a task's device, and its text in the error of the task's status. Released
// managers relay, store and show that text, whereas they would drop a new field. This file therefore holds
// both the formatter and the only decoder, and the wording must not change.

import type { TaskStatus } from './task.ts'

/** The states, from the most to the least important. */
export const deviceStates = [
  'absent',
  'lost',
  'unstable',
  'unplugged',
  'returned',
  'changed',
] as const

export type DeviceState = (typeof deviceStates)[number]

export interface DeviceFault {
  readonly path: string
  readonly state: DeviceState
}

const phrases: Readonly<Record<DeviceState, string>> = {
  absent: 'has been absent for more than a minute',
  lost: 'has returned, but the container cannot open it',
  unstable: 'keeps disconnecting',
  unplugged: 'is absent',
  returned: 'was reconnected',
  changed: 'has changed since the container started',
}

export function formatDeviceFault({ path, state }: DeviceFault): string {
  return `the device ${path} ${phrases[state]}`
}

/** Returns the fault with which the error of a status ends, if any. */
export function deviceFaultOf({ error = '' }: Pick<TaskStatus, 'error'>): DeviceFault | undefined {
  const [, rest] = /(?:^|[:;] )the device (\/.*)$/s.exec(error) ?? []
  if (rest === undefined) return undefined
  const state = deviceStates.find((each) => rest.endsWith(` ${phrases[each]}`))
  return state && { path: rest.slice(0, -phrases[state].length - 1), state }
}

/** Reports whether a device, and not the task's program, is to blame if the task does not work. */
export function lacksDevice(status: Pick<TaskStatus, 'error'>): boolean {
  return (deviceFaultOf(status)?.state ?? 'changed') !== 'changed'
}
