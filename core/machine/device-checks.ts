// Decides what happens to a task whose device is unplugged. A container keeps the device files with which
// it has started, so only a new container can use a device that has returned. The node decides this
// itself, so it works without a manager too. agent/worker/device-watch.ts supplies the observations.
//
//   the device is absent      a running task continues, its exit is excused, and a new task waits
//   the device has returned   the task is replaced, but at most once a minute
//
// A job, and a program that may start only once, are never replaced, and keep the result of their exit.

import { defined } from '../base/defined.ts'
import type { TaskId } from '../base/id.ts'
import { minuteMs } from '../base/time.ts'
import {
  type DeviceFault,
  type DeviceState,
  deviceFaultOf,
  deviceStates,
  formatDeviceFault,
} from '../object/device-fault.ts'
import { hostAccessOf } from '../object/host-access.ts'
import { isEnded, slotKey, type Task } from '../object/task.ts'
import { isReplaceable, isRunning, mustEnd, type TaskDriver } from './task-driver.ts'

/** Identifies a device file or a directory. A device can return with its old number, but has a new inode. */
export interface DeviceIdentity {
  /** The device number, or 0 for a directory. */
  readonly number: number
  readonly inode: number
  /** The device files below a directory. */
  readonly names?: readonly string[]
}

/** The device at each path. A path that could not be checked, or that leads to another file, has no entry. */
export type Sightings = ReadonlyMap<string, DeviceIdentity | 'missing'>

export interface WatchedDevice {
  readonly path: string
  readonly isBind: boolean
  /** True if a container can start without the device. */
  readonly isOptional: boolean
  /** The device that was at the path when the container started. */
  readonly given?: DeviceIdentity | 'missing'
  /** The device that this task or a predecessor has seen last. */
  readonly last?: DeviceIdentity
  readonly isMissing: boolean
  /** The time at which the device last appeared or disappeared. */
  readonly sinceMs: number
  readonly returnsMs: readonly number[]
}

/** The devices of a task. The history passes from one task of a slot to the next. */
export interface DeviceRecord {
  readonly taskId: TaskId
  readonly slot: string
  readonly devices: readonly WatchedDevice[]
  readonly startedAtMs?: number
  readonly replacedAtMs?: number
}

export interface DeviceVerdict {
  readonly fault: DeviceFault | undefined
  /** True if the container lacks a device, so that its program is not to blame for a failure. */
  readonly isExcused: boolean
  readonly mustReplace: boolean
}

export const deviceCheckMs = 2_000
/** A device must be the same in two checks, so that udev has set its owner and its links. */
const settleMs = deviceCheckMs * 0.75
/** A device is unstable if it has returned `count` times, each within `pauseMs` of the next and of now. */
const unstable = { count: 3, pauseMs: 1.5 * minuteMs } as const
/** Matches the paths in /dev that may belong to hardware. */
const pluggable = /^\/dev\/(?!(shm|mqueue|pts|fd|log|null|zero|u?random|std(in|out|err))(\/|$))./

export function deviceSlotOf(task: Task): string {
  return `${task.serviceId} ${slotKey(task)}`
}

/** Returns the record for a new container. `before` is the latest record of the task's slot. */
export function newRecord(task: Task, before: DeviceRecord | undefined): DeviceRecord {
  const { devices: named, isPrivileged } = hostAccessOf(task.serviceLabels)
  const uses = [
    ...named.map(({ path }) => ({ path, isBind: false, isOptional: isPrivileged })),
    ...(task.spec.container.mounts ?? []).flatMap(({ type, source: path = '', bind }) =>
      type === 'bind' && pluggable.test(path)
        ? { path, isBind: true, isOptional: bind?.createMountpoint === true }
        : [],
    ),
  ]
  const devices = uses.map((use): WatchedDevice => {
    const known = before?.devices.find(({ path }) => path === use.path)
    const { last, isMissing = false, sinceMs = 0, returnsMs = [] } = known ?? {}
    return { ...use, ...defined({ last }), isMissing, sinceMs, returnsMs }
  })
  return { ...before, taskId: task.id, slot: deviceSlotOf(task), devices }
}

/** Adds the result of a check. The first result in a new record counts as what the container has. */
export function observe(record: DeviceRecord, seen: Sightings, nowMs: number): DeviceRecord {
  const devices = record.devices.map((device): WatchedDevice => {
    const found = seen.get(device.path)
    if (found === undefined)
      return device.given && device.last ? device : { ...device, isMissing: false }
    const isMissing = found === 'missing'
    const hasReturned =
      !isMissing && device.last !== undefined && (device.isMissing || !isSame(device.last, found))
    // The runtime creates an optional bind source, so the container has whatever appears there.
    const isCreated = isMissing && device.isBind && device.isOptional
    return {
      ...device,
      ...(!isCreated && { given: device.given ?? found }),
      ...(!isMissing && { last: found }),
      isMissing,
      sinceMs: hasReturned || isMissing !== device.isMissing ? nowMs : device.sinceMs,
      returnsMs: [...device.returnsMs, ...(hasReturned ? [nowMs] : [])].slice(-unstable.count),
    }
  })
  return { ...record, devices }
}

/** Judges a task whose container has been started. */
export function judgeDevices(task: Task, record: DeviceRecord, nowMs: number): DeviceVerdict {
  const { devices, replacedAtMs = -Infinity } = record
  const stale = devices.filter(isStale)
  const isHeld = nowMs - replacedAtMs < minuteMs
  const stateOf = (device: WatchedDevice): DeviceState | undefined => {
    const { given, last } = device
    const had = given === 'missing' ? undefined : given
    if (isStale(device) && !isReplaceable(task)) {
      // A program can open a device again if that has kept its number.
      return had?.number === last?.number && had?.number !== 0 ? 'changed' : 'lost'
    }
    const own = ownState(device, nowMs)
    if (own !== undefined) return own
    if (isStale(device)) return isHeld ? 'unstable' : 'returned'
    // A new device in a directory may be unrelated, such as a keyboard in /dev/bus/usb.
    const hasGrown = last?.names?.some((name) => had?.names?.includes(name) === false)
    return hasGrown && !device.isBind ? 'changed' : undefined
  }
  const isSettled = stale.some(({ sinceMs }) => nowMs - sinceMs >= settleMs)
  return {
    fault: worstFault(devices, stateOf),
    isExcused: isReplaceable(task) && (stale.length > 0 || devices.some(isAbsent)),
    mustReplace: isReplaceable(task) && isSettled && !isHeld && !devices.some(preventsStart),
  }
}

/**
 * Returns the reason why a new container must wait, if any. Excused exits have no backoff, so a program
 * whose device is unstable, or optional and absent, starts only once a minute.
 */
export function startObstacle(
  task: Task,
  { devices, startedAtMs = -Infinity }: DeviceRecord,
  nowMs: number,
): DeviceFault | undefined {
  const isEarly = isReplaceable(task) && nowMs - startedAtMs < minuteMs
  return worstFault(devices, (device) =>
    isEarly || preventsStart(device) ? ownState(device, nowMs) : undefined,
  )
}

/** Shows the verdict in the status of a running task, and stops the task if it must be replaced. */
export function devicesChecked(driver: TaskDriver, verdict: DeviceVerdict): TaskDriver {
  if (isEnded(driver.status.state) || mustEnd(driver)) return driver
  const text = verdict.fault && formatDeviceFault(verdict.fault)
  const deviceLoss = verdict.isExcused ? text : undefined
  const next = deviceLoss === driver.deviceLoss ? driver : { ...driver, deviceLoss }
  if (!isRunning(driver) || (text ?? deviceFaultOf(driver.status)) === undefined) return next
  const { error: before, ...rest } = driver.status
  const error = [driver.started?.warning, text].filter(Boolean).join('; ') || undefined
  const shown = error === before ? next : { ...next, status: { ...rest, ...defined({ error }) } }
  return verdict.mustReplace ? { ...shown, ...defined({ restartError: text }) } : shown
}

function worstFault(
  devices: readonly WatchedDevice[],
  stateOf: (device: WatchedDevice) => DeviceState | undefined,
): DeviceFault | undefined {
  const states = devices.map(stateOf)
  const state = deviceStates.find((each) => states.includes(each))
  const device = devices[states.indexOf(state)]
  return state && device && { path: device.path, state }
}

/** Returns the fault of the device itself, regardless of any container. */
function ownState(device: WatchedDevice, nowMs: number): DeviceState | undefined {
  const { returnsMs, sinceMs } = device
  if (isAbsent(device) && nowMs - sinceMs >= minuteMs) return 'absent'
  const recent = returnsMs.filter(
    (atMs, at) => (returnsMs[at + 1] ?? nowMs) - atMs < unstable.pauseMs,
  )
  if (recent.length === unstable.count) return 'unstable'
  return isAbsent(device) ? 'unplugged' : undefined
}

/** An optional device that has never been there is not missed. */
function isAbsent({ isMissing, isOptional, last }: WatchedDevice): boolean {
  return isMissing && (!isOptional || last !== undefined)
}

/** The runtime would create a directory for an optional bind source, where the device must return. */
function preventsStart(device: WatchedDevice): boolean {
  return isAbsent(device) && (device.isBind || !device.isOptional)
}

/** Reports whether the path leads to another device than the one that the container has. */
function isStale({ given, last, isMissing }: WatchedDevice): boolean {
  if (isMissing || given === undefined || last === undefined) return false
  return given === 'missing' || !isSame(given, last)
}

function isSame(one: DeviceIdentity, other: DeviceIdentity): boolean {
  return one.number === other.number && one.inode === other.inode
}
