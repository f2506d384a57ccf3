// The task driver takes one task from assignment to its final state, one executor operation at a
// time.
//
//   assigned -> accepted -> preparing -> ready -> starting -> running -> complete | failed
//                             |  prepare           start, health          exit
//                             v
//                          rejected                    any state -> shutdown (on request)
//
// A driver is a plain object with pure functions. The worker state machine passes events to it and asks
// it for the next step. The driver never loses track of a container, because the executor lists all
// containers after every connection to the engine.

import { unreachable } from '../base/assert.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { TaskId } from '../base/id.ts'
import { minuteMs } from '../base/time.ts'
import type { FailedCheck } from '../object/failed-check.ts'
import type { ImageDownload } from '../object/image-download.ts'
import { isLanSide } from '../object/lan.ts'
import type { PortCheck } from '../object/port-check.ts'
import type { PortConfig } from '../object/service.ts'
import {
  type ContainerStatus,
  type FailureCause,
  isEnded,
  type Listening,
  lingerMsMax,
  listeningSettleMs,
  mayRun,
  type RestartHistory,
  soleListeningPort,
  stateRank,
  type Task,
  type TaskEndpoint,
  type TaskState,
  type TaskStatus,
} from '../object/task.ts'
import { formatTaskFailure, unhealthyReason } from '../object/task-failure.ts'
import { parseTaskWait } from '../object/task-wait.ts'
import { clientStopError, suspendedError } from '../object/volume/reservation.ts'
import type { TaskStorage } from '../object/volume/task-storage.ts'
import { detachedError } from '../schedule/shared-network.ts'
import { isFailureRetried, isHealthEnforced } from '../spec/lifecycle-labels.ts'
import { taskWithTimes } from '../store/dated-view.ts'
import { withReportedHealth } from './reported-health.ts'

/** The executor's description of a container that has started. */
export interface StartedFacts {
  readonly container: ContainerStatus
  readonly ports: readonly PortConfig[]
  readonly addresses: readonly string[]
  readonly endpoints?: readonly TaskEndpoint[]
  readonly hasHealthCheck: boolean
  /**
   * A warning about requested settings that could not be applied to the container. The task's
   * status shows the warning while the container runs.
   */
  readonly warning?: string
  readonly storage?: TaskStorage
}

export interface ExitFacts {
  readonly exitCode: number
  readonly isOomKilled: boolean
  readonly error?: string
  /** Set if the container's program is not to blame for the exit. */
  readonly cause?: FailureCause
}

export type HealthFacts = 'none' | 'starting' | 'healthy' | 'unhealthy'

export type OperationName = 'prepare' | 'start' | 'restart' | 'stop' | 'remove'

export type OperationResult =
  | { readonly type: 'prepared'; readonly containerId: string }
  /** `wasHealthy` means that this is not the replica's first start on its data (prior-health.ts). */
  | { readonly type: 'started'; readonly started: StartedFacts; readonly wasHealthy?: boolean }
  | { readonly type: 'stopped' }
  | { readonly type: 'removed' }
  /** `isEngineLost` means that the engine did not respond, so the task's state is unknown. */
  | {
      readonly type: 'failed'
      readonly message: string
      readonly isEngineLost: boolean
      readonly cause?: FailureCause
      /** True if a start has found the container or its network removed, so the program has not run. */
      readonly isGone?: boolean
    }

/** The part of a task's status that explains a failure. */
type Failure = Pick<TaskStatus, 'error' | 'cause'>

export interface TaskDriver {
  /** The task as it was last assigned. */
  readonly task: Task
  readonly status: TaskStatus
  /** The operation in progress. */
  readonly operation?: OperationName
  readonly isPrepared: boolean
  /**
   * Whether the container engine has reported the state of the task's container. Until then, the
   * task must not be marked as finished.
   */
  readonly isSeen: boolean
  readonly started?: StartedFacts
  readonly exit?: ExitFacts
  /**
   * The PID of the container's main process, set once the kernel has reported that the process
   * exited. The kernel's report can arrive before the engine's report.
   */
  readonly endedPid?: number
  readonly health: HealthFacts
  /** How often and when the output of a failed check was last reported while the task was starting. */
  readonly checkReports?: { readonly count: number; readonly atMs: number }
  /** The reason why this node is stopping the task on its own initiative. */
  readonly fault?: string
  /**
   * True once the manager has unassigned the task, which must then be stopped, removed and
   * forgotten.
   */
  readonly isUnassigned: boolean
  /**
   * True if the node is restarting the task itself because no manager is reachable. The exited
   * container is removed before the restart. Also true if a container that has not started must be
   * created again (task-network.ts, `isGone`).
   */
  readonly isRenewed?: boolean
  /** True if the container was created again because it was gone. That is tried only once. */
  readonly wasGone?: boolean
  /**
   * The history of the restarts that this node performed on its own while no manager was reachable.
   */
  readonly restarts?: RestartHistory
  /**
   * True if the task is allowed to run only while the node holds a lease, and that lease has
   * expired.
   */
  readonly isFenced?: boolean
  /** Identifies the container whose network this task's container was created to join. */
  readonly joined?: string
  /** True if the container that `joined` identifies has exited while this task was running. */
  readonly isDetached?: boolean
  /** True if the running task must stop, so that its volumes can be copied or restored. */
  readonly isSuspended?: boolean
  /** True if a client of the API is stopping the container. */
  readonly isStopExpected?: boolean
  /** True if a client of the API has restarted the container. */
  readonly wasRestarted?: boolean
  /** The reason why the task must be replaced: a failed restart, a returned device or a lost network. */
  readonly restartError?: string
  /** Describes the device that the container lacks, which excuses its exit (device-checks.ts). */
  readonly deviceLoss?: string | undefined
  /** The time at which this node stops a lingering task (`TaskLinger`), even if no manager says so. */
  readonly lingersUntilMs?: number
}

/**
 * A change to one of this node's tasks. The field `was` is undefined for a new task, and the field
 * `is` is undefined for a removed task.
 */
export interface DriverChange {
  readonly id: TaskId
  readonly was: TaskDriver | undefined
  readonly is: TaskDriver | undefined
}

/** Creates a driver for a newly assigned task. */
export function newDriver(task: Task, nowMs = Infinity): TaskDriver {
  // The leader's clock may be decades ahead of this node's clock, and no delay may last that long.
  const { status } = taskWithTimes(task, (atMs) => Math.min(atMs, nowMs))
  return {
    task,
    status,
    isPrepared: stateRank(task.status.state) >= stateRank('ready') && !isEnded(task.status.state),
    isSeen: false,
    health: 'none',
    isUnassigned: false,
  }
}

export type NextStep =
  | { readonly type: 'none' }
  | { readonly type: 'run'; readonly operation: OperationName }
  /** Cancel the operation in progress, because the task must stop. */
  | { readonly type: 'cancel' }

/** Returns the next step for a task, assuming that the engine is reachable. */
export function nextStep(driver: TaskDriver): NextStep {
  const none = { type: 'none' } as const
  const isToEnd = mustEnd(driver)
  if (driver.isRenewed === true && driver.operation === undefined && !isToEnd) {
    return { type: 'run', operation: 'remove' }
  }
  if (driver.operation !== undefined) {
    return isToEnd && isCancelable(driver) ? { type: 'cancel' } : none
  }
  if (isToEnd) {
    if (isLingering(driver)) return none
    if (isRunning(driver)) return { type: 'run', operation: 'stop' }
    return driver.isUnassigned ? { type: 'run', operation: 'remove' } : none
  }
  if (isEnded(driver.status.state)) return none
  if (!driver.isPrepared) return { type: 'run', operation: 'prepare' }
  if (mayRun(driver.task) && driver.started === undefined) {
    return { type: 'run', operation: 'start' }
  }
  return none
}

function isCancelable({ operation, status }: TaskDriver): boolean {
  if (operation === 'start') return parseTaskWait(status.error) !== undefined
  return operation === 'prepare' || operation === 'restart'
}

/** Reports whether a client may restart the task's container now. */
export function isRestartable(driver: TaskDriver): boolean {
  if (driver.operation !== undefined || isEnded(driver.status.state)) return false
  return isRunning(driver) && !mustEnd(driver)
}

/** Returns false for a job and a program that may start only once, which keep the result of their exit. */
export function isReplaceable({ jobIteration, spec }: Task): boolean {
  return jobIteration === undefined && spec.restart?.condition !== 'none'
}

/** Records whether a client is stopping the container. */
export function expectStop(driver: TaskDriver, isStopExpected: boolean): TaskDriver {
  return isReplaceable(driver.task) && isRunning(driver) ? { ...driver, isStopExpected } : driver
}

/** Reports whether the task's container is running, as far as this node knows. */
export function isRunning(driver: TaskDriver): boolean {
  return driver.started !== undefined && driver.exit === undefined
}

/**
 * Reports whether the task should receive requests. It must be running, healthy and not about to be
 * stopped.
 */
export function isServing(driver: TaskDriver): boolean {
  // The container's main process has exited, so the container's IP address may already belong to
  // another container.
  if (driver.endedPid === driver.started?.container.pid) return false
  const isWarmingUp = driver.wasRestarted === true && driver.health === 'starting'
  if (isWarmingUp && isHealthEnforced(driver.task.serviceLabels)) return false
  return driver.status.state === 'running' && isRunning(driver) && !mustEnd(driver)
}

/** Reports whether a task that must end keeps running for the services that depend on it. */
export function isLingering(driver: TaskDriver): boolean {
  if (driver.lingersUntilMs === undefined || !isRunning(driver)) return false
  return !mustEnd({ ...driver, task: { ...driver.task, desiredState: 'running' } })
}

/** Lets a lingering task stop. */
export function endLinger({ lingersUntilMs: _over, ...driver }: TaskDriver): TaskDriver {
  return driver
}

/** Reports whether the task's container must be stopped, or must not be started. */
export function mustEnd(driver: TaskDriver): boolean {
  const { desiredState } = driver.task
  return (
    driver.isUnassigned ||
    driver.isFenced === true ||
    driver.fault !== undefined ||
    driver.restartError !== undefined ||
    ((driver.isDetached === true || driver.isSuspended === true) && isRunning(driver)) ||
    desiredState === 'shutdown' ||
    desiredState === 'remove'
  )
}

/** Handles an updated assignment of the task, which usually changes its desired state. */
export function reassign(driver: TaskDriver, task: Task, nowMs: number): TaskDriver {
  const next = { ...(task.linger === undefined ? endLinger(driver) : driver), task }
  const isBeginning = task.linger !== undefined && driver.task.linger === undefined
  const linger = isBeginning ? { lingersUntilMs: nowMs + lingerMsMax } : {}
  return settle({ ...next, ...linger, isUnassigned: false }, nowMs)
}

/** Records the start of an operation and advances the task's state. */
export function begin(driver: TaskDriver, operation: OperationName, nowMs: number): TaskDriver {
  const next = { ...driver, operation }
  switch (operation) {
    case 'prepare':
      // A download that was reported before the agent restarted is over.
      return move(withDownload(next, undefined), 'preparing', 'preparing', nowMs)
    case 'start':
      return move(next, 'starting', 'starting', nowMs)
    case 'restart':
    case 'stop':
    case 'remove':
      return next
    default:
      return unreachable(operation)
  }
}

/** Records or clears the progress of the image download for which the task is waiting. */
export function withDownload(driver: TaskDriver, download: ImageDownload | undefined): TaskDriver {
  const { download: before, ...status } = driver.status
  if (status.state !== 'preparing' || equal(download, before)) return driver
  return { ...driver, status: { ...status, ...defined({ download }) } }
}

/**
 * Sets the status error to the reason why the task is waiting, such as "waiting for secret tls". An
 * empty `text` clears a previous reason.
 */
export function waitFor(driver: TaskDriver, text: string): TaskDriver {
  const { error, ...status } = driver.status
  if (text !== '')
    return error === text ? driver : { ...driver, status: { ...status, error: text } }
  return parseTaskWait(error) === undefined ? driver : { ...driver, status }
}

/** A task that has lost its network is replaced like a task that its machine has interrupted. */
const detached: Failure = { error: detachedError, cause: 'machine' }
const suspended: Failure = { error: suspendedError, cause: 'machine' }

/** Handles the result of an operation. */
export function end(driver: TaskDriver, result: OperationResult, nowMs: number): TaskDriver {
  const { operation, ...idle } = withDownload(driver, undefined)
  switch (result.type) {
    case 'prepared':
      return settle(move({ ...idle, isPrepared: true }, 'ready', 'prepared', nowMs), nowMs)
    case 'started': {
      const next = operation === 'restart' ? restarted(idle, result.started) : idle
      return settle(
        {
          ...(result.started.hasHealthCheck ? noteHealth(next, result.wasHealthy === true) : next),
          started: result.started,
          health:
            idle.health === 'none' && result.started.hasHealthCheck ? 'starting' : idle.health,
        },
        nowMs,
      )
    }
    case 'stopped':
      return settle({ ...idle, exit: idle.exit ?? { exitCode: 0, isOomKilled: false } }, nowMs)
    case 'removed':
      return idle
    case 'failed':
      if (operation === 'restart') return { ...idle, restartError: result.message }
      if (operation === 'start' && idle.exit !== undefined) return settle(idle, nowMs)
      if (result.isEngineLost) return idle
      if (operation === 'stop' || operation === 'remove') return idle
      if (result.isGone === true && idle.wasGone !== true && !mustEnd(idle))
        return { ...idle, isRenewed: true, wasGone: true }
      if (idle.isDetached === true) return settle(fail(idle, detached, nowMs), nowMs)
      return settle(
        fail(idle, { error: result.message, ...defined({ cause: result.cause }) }, nowMs),
        nowMs,
      )
    default:
      return unreachable(result)
  }
}

/** Handles the exit of the task's container. */
export function exited(driver: TaskDriver, exit: ExitFacts, nowMs: number): TaskDriver {
  if (driver.exit !== undefined) return driver
  return settle({ ...driver, exit }, nowMs)
}

/** Handles the exit that is part of a restart. The task stops serving, but does not end. */
export function stoppedForRestart(driver: TaskDriver): TaskDriver {
  const endedPid = driver.started?.container.pid
  return { ...driver, ...defined({ endedPid }), health: 'none', wasRestarted: true }
}

/** Handles a container that runs again within the same task. Its addresses may have changed. */
export function restarted(driver: TaskDriver, started: StartedFacts): TaskDriver {
  if (!isRunning(driver)) return driver
  const { container, ports, addresses } = started
  return { ...driver, started, status: { ...driver.status, container, ports, addresses } }
}

/**
 * Replaces a task whose running container has lost a network, as after `docker network disconnect`. The
 * container is not connected again, because Docker may then give it another MAC address.
 */
export function networksSeen(driver: TaskDriver, started: StartedFacts): TaskDriver {
  const { container, addresses = [], endpoints = [] } = driver.started ?? driver.status
  const isKept = ({ networkId }: TaskEndpoint): boolean =>
    started.endpoints?.some((each) => each.networkId === networkId) === true
  const isWhole =
    endpoints.every(isKept) && (addresses.length === 0 || started.addresses.length > 0)
  if (isWhole || container?.id !== started.container.id || mustEnd(driver)) return driver
  const error = 'the container was disconnected from one of its networks'
  if (isReplaceable(driver.task)) return { ...driver, restartError: error }
  return isEnded(driver.status.state) ? driver : { ...driver, status: { ...driver.status, error } }
}

/** Handles a change of the health status. `failedCheck` is the latest check, if that check failed. */
export function healthChanged(
  driver: TaskDriver,
  change: { readonly health: HealthFacts; readonly failedCheck?: FailedCheck | undefined },
  nowMs: number,
): TaskDriver {
  const { health, failedCheck } = change
  if (health !== 'unhealthy') return settle({ ...driver, health }, nowMs)
  // A program that is shutting down for a restart may fail its checks.
  if (driver.operation === 'restart' && driver.health === 'healthy') return driver
  const isNews = failedCheck !== undefined && !isEnded(driver.status.state)
  const status = isNews ? { ...driver.status, failedCheck } : driver.status
  if (!isHealthEnforced(driver.task.serviceLabels)) {
    return settle({ ...driver, status, health }, nowMs)
  }
  return settle({ ...driver, status, health, fault: unhealthyReason }, nowMs)
}

/** The first pause between two reports of a check's output. The pause doubles with each report. */
const checkPauseMs = 3_000
/** The first pause if only numbers have changed, because these are usually times or counters. */
const similarCheckPauseMs = minuteMs
const checkPauseMsMax = 10 * minuteMs

/**
 * Records a failed health check of a starting task. Each report is a write on every manager's disk,
 * so an output that keeps changing is reported less and less often.
 */
export function checkFailed(driver: TaskDriver, check: FailedCheck, nowMs: number): TaskDriver {
  const { status, checkReports: last } = driver
  if (status.state !== 'starting' || driver.fault !== undefined) return driver
  if (equal(check, status.failedCheck)) return driver
  if (last !== undefined && status.failedCheck !== undefined) {
    const isSimilar = withoutNumbers(check) === withoutNumbers(status.failedCheck)
    const pauseMs = (isSimilar ? similarCheckPauseMs : checkPauseMs) * 2 ** (last.count - 1)
    if (nowMs - last.atMs < Math.min(pauseMs, checkPauseMsMax)) return driver
  }
  const checkReports = { count: (last?.count ?? 0) + 1, atMs: nowMs }
  return { ...driver, checkReports, status: { ...status, failedCheck: check } }
}

/** Hexadecimal numbers are removed too, because request IDs are usually written that way. */
function withoutNumbers({ exitCode, output }: FailedCheck): string {
  return `${exitCode} ${output.replace(/\b[\da-f]{4,}\b|\d+/gi, '')}`
}

/** Records the ports on which the container with this main process is listening. */
export function listenersSeen(
  driver: TaskDriver,
  { pid, listening }: { readonly pid: number; readonly listening: Listening },
  nowMs: number,
): TaskDriver {
  const { status, started } = driver
  if (pid !== started?.container.pid || isEnded(status.state)) return driver
  if (equal(listening, status.listening)) return driver
  // After a container has listened on a single port for a while, ignore any ports that it opens
  // later, for example for a debugger. Routes without a port use the container's only port, so a
  // second port would make the website unreachable.
  const isSettled = nowMs - (status.runningSinceMs ?? nowMs) > listeningSettleMs
  if (isSettled && listening.ports.includes(soleListeningPort(driver) ?? 0)) return driver
  return { ...driver, status: { ...status, listening } }
}

/** Records or clears the faulty ports of the container with this main process. */
export function portsChecked(
  driver: TaskDriver,
  { pid, check }: { readonly pid: number; readonly check: PortCheck | undefined },
): TaskDriver {
  const { portCheck: before, ...status } = driver.status
  if (pid !== driver.started?.container.pid || status.state !== 'running') return driver
  if (equal(check, before)) return driver
  return { ...driver, status: { ...status, ...defined({ portCheck: check }) } }
}

/** A task's container, as described in the list of containers that the executor returns. */
export interface ContainerFacts {
  readonly state: 'created' | 'running' | 'ended'
  readonly health: HealthFacts
  readonly failedCheck?: FailedCheck
  readonly joined?: string
  readonly started?: StartedFacts
  readonly exit?: ExitFacts
}

/**
 * Updates a task's driver from the list of containers that the executor returns after it connects
 * to the container engine. `found` is undefined if the task has no container.
 */
export function adopt(
  known: TaskDriver,
  found: ContainerFacts | undefined,
  nowMs: number,
): TaskDriver {
  if (known.operation === 'restart') return known
  const driver = { ...known, isSeen: true, ...defined({ joined: found?.joined }) }
  if (isEnded(driver.status.state)) {
    // The task is recorded as finished, but its container might still be running. Track the
    // container so that it can be stopped.
    const isLeft = found?.state === 'running' && found.started !== undefined
    return isLeft ? { ...driver, started: found.started } : driver
  }
  if (found === undefined) {
    const wasThere =
      driver.started !== undefined || stateRank(driver.status.state) >= stateRank('starting')
    const error = 'the container is gone: it was removed outside of the agent'
    // A power failure can also lose a container that Docker has just created.
    if (wasThere) return fail(driver, { error, cause: 'machine' }, nowMs)
    return settle({ ...driver, isPrepared: false }, nowMs)
  }
  if (found.state === 'created') return settle({ ...driver, isPrepared: true }, nowMs)
  // An older agent may have started the container without reporting its storage.
  const { storage } = found.started ?? {}
  const isKnown = storage === undefined || equal(storage, driver.status.storage)
  const checked = found.started === undefined ? driver : networksSeen(driver, found.started)
  const seen: TaskDriver = {
    ...checked,
    status: isKnown ? checked.status : { ...checked.status, storage },
    isPrepared: true,
    health: found.health,
    ...defined({ started: found.started, exit: found.exit }),
  }
  // Docker marks every stopped container as unhealthy, even if Docker itself stopped the container.
  const isUnhealthy = found.health === 'unhealthy' && found.exit?.cause === undefined
  return settle(isUnhealthy ? healthChanged(seen, found, nowMs) : seen, nowMs)
}

/** Advances the task's status to match the known state of its container. */
function settle(known: TaskDriver, nowMs: number): TaskDriver {
  const driver = known.health === 'healthy' ? noteHealth(known, true) : known
  if (!driver.isSeen || isEnded(driver.status.state)) return driver
  if (driver.exit !== undefined) {
    // A quick exit can overtake the result of the start, which the final status needs for its container.
    return driver.operation === 'start' ? driver : finish(driver, driver.exit, nowMs)
  }
  if (mustEnd(driver)) {
    return isRunning(driver) || driver.operation !== undefined
      ? driver
      : move(driver, 'shutdown', 'shutdown', nowMs)
  }
  // The managers wait for `ready` before they stop the previous task. The state must therefore be
  // reported even if an earlier run of the agent created the container.
  if (driver.started === undefined) {
    return driver.isPrepared ? move(driver, 'ready', 'prepared', nowMs) : driver
  }
  if (!isHealthEnforced(driver.task.serviceLabels)) {
    return withReportedHealth(move(driver, 'running', 'started', nowMs))
  }
  if (driver.started.hasHealthCheck && driver.health !== 'healthy') {
    return withContainer(move(driver, 'starting', 'starting', nowMs), driver.started.container)
  }
  return move(driver, 'running', 'started', nowMs)
}

function noteHealth(driver: TaskDriver, hasBeenHealthy: boolean): TaskDriver {
  const { status } = driver
  if (status.hasBeenHealthy === hasBeenHealthy || isEnded(status.state)) return driver
  return { ...driver, status: { ...status, hasBeenHealthy } }
}

/** Reports the container of a starting task, so that managers can route `exec` and logs to it. */
function withContainer(driver: TaskDriver, container: ContainerStatus): TaskDriver {
  const { status } = driver
  if (status.state !== 'starting' || status.container?.id === container.id) return driver
  return { ...driver, status: { ...status, container } }
}

function finish(driver: TaskDriver, exit: ExitFacts, nowMs: number): TaskDriver {
  const { desiredState } = driver.task
  if (
    driver.fault === undefined &&
    (driver.isUnassigned ||
      driver.isFenced === true ||
      desiredState === 'shutdown' ||
      desiredState === 'remove')
  ) {
    return move(driver, 'shutdown', 'shutdown', nowMs)
  }
  if (driver.isSuspended === true) return move(driver, 'failed', 'started', nowMs, suspended)
  if (driver.isDetached === true) return move(driver, 'failed', 'started', nowMs, detached)
  // A program that runs once may succeed by resetting its device, as a firmware updater does.
  const isDone =
    exit.exitCode === 0 && !mustEnd(driver) && !isFailureRetried(driver.task.serviceLabels)
  if (driver.deviceLoss !== undefined && !isDone)
    return move(driver, 'failed', 'started', nowMs, { error: driver.deviceLoss, cause: 'machine' })
  const interruption = driver.restartError ?? (driver.isStopExpected ? clientStopError : undefined)
  if (interruption !== undefined && driver.fault === undefined)
    return move(driver, 'failed', 'started', nowMs, { error: interruption, cause: 'machine' })
  const cause = driver.fault === undefined ? exit.cause : undefined
  const error = driver.fault ?? exit.error ?? (cause && causeTexts[cause])
  if (exit.exitCode === 0 && error === undefined) return move(driver, 'complete', 'finished', nowMs)
  const exitCode = exit.exitCode === 0 ? undefined : exit.exitCode
  const text = formatTaskFailure(
    error === undefined && exit.isOomKilled
      ? { type: 'out-of-memory', exitCode }
      : { type: 'exit', exitCode, reason: error },
  )
  return move(driver, 'failed', 'started', nowMs, { error: text, ...defined({ cause }) })
}

/** Describes an exit that has a cause but no error text, which autolock keeps off the disk. */
const causeTexts: Readonly<Record<FailureCause, string>> = {
  machine: 'this machine was rebooted or Skep was stopped',
  'disk-full': 'the disk is full',
}

/**
 * Marks a task as `rejected` if it could not be prepared, or as `failed` if it could not be
 * started.
 */
function fail(driver: TaskDriver, failure: Failure, nowMs: number): TaskDriver {
  if (mustEnd(driver)) return move(driver, 'shutdown', 'shutdown', nowMs)
  // A task whose container was gone is `starting` while it is prepared again, although its program has not run.
  const isUnmade = driver.wasGone === true && !driver.isPrepared
  const isStarted = stateRank(driver.status.state) >= stateRank('starting') && !isUnmade
  return move(driver, isStarted ? 'failed' : 'rejected', driver.status.message, nowMs, failure)
}

/** Advances the status to a later state. An earlier or equal state changes nothing. */
function move(
  driver: TaskDriver,
  state: TaskState,
  message: string,
  nowMs: number,
  { error, cause }: Failure = {},
): TaskDriver {
  const before = driver.status
  if (stateRank(state) <= stateRank(before.state)) return driver
  const { started, exit } = driver
  const { listening, hasBeenHealthy } = before
  const runningSinceMs = before.runningSinceMs ?? (state === 'running' ? nowMs : undefined)
  const isBegun = stateRank(state) >= stateRank('starting')
  const failedCheck = driver.fault === undefined ? undefined : before.failedCheck
  const keptError =
    error ?? (isBegun ? (isEnded(state) ? undefined : started?.warning) : before.error)
  return {
    ...driver,
    status: {
      state,
      atMs: nowMs,
      message,
      ...defined({ error: keptError, cause, failedCheck, runningSinceMs, hasBeenHealthy }),
      ...(listening === undefined || isEnded(state) ? {} : { listening }),
      ...defined({ storage: started?.storage ?? before.storage }),
      ...(started === undefined
        ? {}
        : {
            container: {
              ...started.container,
              exitCode: exit?.exitCode ?? started.container.exitCode,
              ...(exit === undefined ? {} : { pid: 0 }),
            },
            ports: started.ports,
            addresses: started.addresses,
            ...defined({ endpoints: started.endpoints }),
          }),
      ...(started?.endpoints?.length ? {} : lastLanEndpoints(before)),
    },
  }
}

/** Only the status records which addresses the next container should have on its LANs. */
function lastLanEndpoints(status: TaskStatus): Pick<TaskStatus, 'endpoints'> {
  const endpoints = status.endpoints?.filter(({ networkId }) => isLanSide(networkId)) ?? []
  return endpoints.length === 0 ? {} : { endpoints }
}

/**
 * Resets the driver so that the same task restarts on this node. Call this after the task's
 * container has been removed.
 */
export function renew(driver: TaskDriver, nowMs: number): TaskDriver {
  const fresh = newDriver(driver.task)
  const message = 'restarted locally while no manager was reachable'
  const health = defined({ hasBeenHealthy: driver.status.hasBeenHealthy })
  const restarted: TaskStatus = {
    state: 'assigned',
    atMs: nowMs,
    message,
    ...health,
    ...lastLanEndpoints(driver.status),
  }
  const renewed = {
    ...fresh,
    isPrepared: false,
    isSeen: true,
    // A task that has not ended gets a new container only if the old one could not start.
    status: isEnded(driver.status.state) ? restarted : driver.status,
    ...defined({ restarts: driver.restarts }),
    ...(!isEnded(driver.status.state) && defined({ wasGone: driver.wasGone })),
  }
  // The task may have been told to stop while its container was being removed.
  return isEnded(driver.status.state) ? renewed : settle(renewed, nowMs)
}

/**
 * Marks a task to be stopped because the node's lease has expired. The task is stopped as soon as
 * the engine is reachable.
 */
export function fence(driver: TaskDriver): TaskDriver {
  return { ...driver, isFenced: true }
}
