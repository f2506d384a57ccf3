// Task driver: takes one task from accepted to its end, one executor operation at a time.
//
//   assigned -> accepted -> preparing -> ready -> starting -> running -> complete | failed
//                             |  prepare           start, health          exit
//                             v
//                          rejected                    any of them -> shutdown (when told to)
//
// It is a plain object and pure functions: the worker machine feeds it what happened and asks it
// what to do next. It never forgets a container: what it does not know it learns from the list
// that the executor gives after every (re)connection.

import { unreachable } from '../base/assert.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { TaskId } from '../base/id.ts'
import type { PortConfig } from '../object/service.ts'
import {
  type ContainerStatus,
  isEnded,
  type Listening,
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

/** What the executor says of a container that was started. */
export interface StartedFacts {
  readonly container: ContainerStatus
  readonly ports: readonly PortConfig[]
  readonly addresses: readonly string[]
  readonly endpoints?: readonly TaskEndpoint[]
  readonly hasHealthCheck: boolean
  /** What it was asked to have and runs without: its status says so for as long as it runs. */
  readonly warning?: string
}

export interface ExitFacts {
  readonly exitCode: number
  readonly isOomKilled: boolean
  readonly error?: string
}

export type HealthFacts = 'none' | 'starting' | 'healthy' | 'unhealthy'

export type OperationName = 'prepare' | 'start' | 'stop' | 'remove'

export type OperationResult =
  | { readonly type: 'prepared'; readonly containerId: string }
  | { readonly type: 'started'; readonly started: StartedFacts }
  | { readonly type: 'stopped' }
  | { readonly type: 'removed' }
  /** `isEngineLost`: the engine does not answer; nothing is known of the task. */
  | { readonly type: 'failed'; readonly message: string; readonly isEngineLost: boolean }

export interface TaskDriver {
  /** As last assigned. */
  readonly task: Task
  readonly status: TaskStatus
  /** The operation that runs now. */
  readonly operation?: OperationName
  readonly isPrepared: boolean
  /** The engine has said what there is of it; before that nobody may call it ended. */
  readonly isSeen: boolean
  readonly started?: StartedFacts
  readonly exit?: ExitFacts
  /** This first process of its container is gone; how it ended, the engine has yet to say. */
  readonly endedPid?: number
  readonly health: HealthFacts
  /** Why we are stopping it, if it was not told to end. */
  readonly fault?: string
  /** True once the manager has taken the task away: stop it, remove it, forget it. */
  readonly isUnassigned: boolean
  /** Cut off, it is started anew: its ended container goes first. */
  readonly isRenewed?: boolean
  /** What restarting it here, without a manager, has come to. */
  readonly restarts?: RestartHistory
  /** It runs on the node's lease, which is over. */
  readonly isFenced?: boolean
}

/** A task of this node is another than before; undefined: it was not here, or is not any more. */
export interface DriverChange {
  readonly id: TaskId
  readonly was: TaskDriver | undefined
  readonly is: TaskDriver | undefined
}

/** A driver for a task that was just assigned. */
export function newDriver(task: Task): TaskDriver {
  return {
    task,
    status: task.status,
    isPrepared: stateRank(task.status.state) >= stateRank('ready') && !isEnded(task.status.state),
    isSeen: false,
    health: 'none',
    isUnassigned: false,
  }
}

export type NextStep =
  | { readonly type: 'none' }
  | { readonly type: 'run'; readonly operation: OperationName }
  /** Give up the operation that runs: the task is to end. */
  | { readonly type: 'cancel' }

/** What to do next with a driver while the engine answers. */
export function nextStep(driver: TaskDriver): NextStep {
  const none = { type: 'none' } as const
  const isToEnd = mustEnd(driver)
  if (driver.isRenewed === true && driver.operation === undefined && !isToEnd) {
    return { type: 'run', operation: 'remove' }
  }
  if (driver.operation !== undefined) {
    return isToEnd && driver.operation === 'prepare' ? { type: 'cancel' } : none
  }
  if (isToEnd) {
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

/** True while a container of the task runs, as far as we know. */
export function isRunning(driver: TaskDriver): boolean {
  return driver.started !== undefined && driver.exit === undefined
}

/** True for a task that answers requests: it runs, is healthy, and is not about to be stopped. */
export function isServing(driver: TaskDriver): boolean {
  // Its address may be another container's by now.
  if (driver.endedPid === driver.started?.container.pid) return false
  return driver.status.state === 'running' && isRunning(driver) && !mustEnd(driver)
}

function mustEnd(driver: TaskDriver): boolean {
  const { desiredState } = driver.task
  return (
    driver.isUnassigned ||
    driver.isFenced === true ||
    driver.fault !== undefined ||
    desiredState === 'shutdown' ||
    desiredState === 'remove'
  )
}

/** The task was assigned anew: mostly its desired state has changed. */
export function reassign(driver: TaskDriver, task: Task, nowMs: number): TaskDriver {
  return settle({ ...driver, task, isUnassigned: false }, nowMs)
}

/** An operation begins: the state moves on. */
export function begin(driver: TaskDriver, operation: OperationName, nowMs: number): TaskDriver {
  const next = { ...driver, operation }
  switch (operation) {
    case 'prepare':
      return move(next, 'preparing', 'preparing', nowMs)
    case 'start':
      return move(next, 'starting', 'starting', nowMs)
    case 'stop':
    case 'remove':
      return next
    default:
      return unreachable(operation)
  }
}

const waiting = /^(waiting|waits) for /

/**
 * The task cannot go on, and its status says for what it waits: "waiting for secret tls". Called with '' once it
 * need not wait: that error is then taken back.
 */
export function waitFor(driver: TaskDriver, text: string): TaskDriver {
  const { error, ...status } = driver.status
  if (text !== '')
    return error === text ? driver : { ...driver, status: { ...status, error: text } }
  return error !== undefined && waiting.test(error) ? { ...driver, status } : driver
}

/** An operation has ended. */
export function end(driver: TaskDriver, result: OperationResult, nowMs: number): TaskDriver {
  const { operation, ...idle } = driver
  switch (result.type) {
    case 'prepared':
      return settle(move({ ...idle, isPrepared: true }, 'ready', 'prepared', nowMs), nowMs)
    case 'started':
      return settle(
        {
          ...idle,
          started: result.started,
          health:
            idle.health === 'none' && result.started.hasHealthCheck ? 'starting' : idle.health,
        },
        nowMs,
      )
    case 'stopped':
      return settle({ ...idle, exit: idle.exit ?? { exitCode: 0, isOomKilled: false } }, nowMs)
    case 'removed':
      return idle
    case 'failed':
      if (result.isEngineLost) return idle
      if (operation === 'stop' || operation === 'remove') return idle
      return settle(fail(idle, result.message, nowMs), nowMs)
    default:
      return unreachable(result)
  }
}

/** The container has ended. */
export function exited(driver: TaskDriver, exit: ExitFacts, nowMs: number): TaskDriver {
  if (driver.exit !== undefined) return driver
  return settle({ ...driver, exit }, nowMs)
}

/** Somebody has started the container again before we heard of its end: it may have other addresses. */
export function restarted(driver: TaskDriver, started: StartedFacts): TaskDriver {
  return isRunning(driver) ? { ...driver, started } : driver
}

/** The health check has a new verdict. */
export function healthChanged(driver: TaskDriver, health: HealthFacts, nowMs: number): TaskDriver {
  const fault = health === 'unhealthy' ? { fault: 'dockerexec: unhealthy container' } : {}
  return settle({ ...driver, health, ...fault }, nowMs)
}

/** The container with this first process was seen to listen on these ports. */
export function listenersSeen(
  driver: TaskDriver,
  { pid, listening }: { readonly pid: number; readonly listening: Listening },
  nowMs: number,
): TaskDriver {
  const { status, started } = driver
  if (pid !== started?.container.pid || isEnded(status.state)) return driver
  if (equal(listening, status.listening)) return driver
  // A port that has served for a while goes on serving: one that comes later, a debugger's, takes no site down.
  const isSettled = nowMs - (status.runningSinceMs ?? nowMs) > listeningSettleMs
  if (isSettled && listening.ports.includes(soleListeningPort(driver) ?? 0)) return driver
  return { ...driver, status: { ...status, listening } }
}

/** What the executor's list says of the task's container; undefined: there is none. */
export interface ContainerFacts {
  readonly state: 'created' | 'running' | 'ended'
  readonly health: HealthFacts
  readonly started?: StartedFacts
  readonly exit?: ExitFacts
}

/** Takes over what the executor knows of the container after a (re)connection. */
export function adopt(
  known: TaskDriver,
  found: ContainerFacts | undefined,
  nowMs: number,
): TaskDriver {
  const driver = { ...known, isSeen: true }
  if (isEnded(driver.status.state)) {
    // Ended in the books alone: it is stopped when it must end.
    const isLeft = found?.state === 'running' && found.started !== undefined
    return isLeft ? { ...driver, started: found.started } : driver
  }
  if (found === undefined) {
    const wasThere =
      driver.started !== undefined || stateRank(driver.status.state) >= stateRank('starting')
    if (wasThere)
      return fail(driver, 'the container is gone: it was removed behind the agent', nowMs)
    return settle({ ...driver, isPrepared: false }, nowMs)
  }
  if (found.state === 'created') return settle({ ...driver, isPrepared: true }, nowMs)
  const seen: TaskDriver = {
    ...driver,
    isPrepared: true,
    health: found.health,
    ...defined({ started: found.started, exit: found.exit }),
  }
  return settle(
    found.health === 'unhealthy' ? healthChanged(seen, 'unhealthy', nowMs) : seen,
    nowMs,
  )
}

/** Moves the status to what the facts say. */
function settle(driver: TaskDriver, nowMs: number): TaskDriver {
  if (!driver.isSeen || isEnded(driver.status.state)) return driver
  if (driver.exit !== undefined) return finish(driver, driver.exit, nowMs)
  if (mustEnd(driver)) {
    return isRunning(driver) || driver.operation !== undefined
      ? driver
      : move(driver, 'shutdown', 'shutdown', nowMs)
  }
  if (driver.started === undefined) return driver
  if (driver.started.hasHealthCheck && driver.health !== 'healthy') {
    return move(driver, 'starting', 'starting', nowMs)
  }
  return move(driver, 'running', 'started', nowMs)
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
  if (driver.fault === undefined && exit.exitCode === 0 && exit.error === undefined) {
    return move(driver, 'complete', 'finished', nowMs)
  }
  const why =
    driver.fault ??
    exit.error ??
    (exit.isOomKilled ? 'out of memory: killed by the kernel' : undefined)
  const because = why === undefined ? '' : `: ${why}`
  // Docker says so of a container that was unhealthy, too, whatever its code.
  const isCodeTold = exit.exitCode !== 0 || driver.fault !== undefined
  const text = isCodeTold ? `task: non-zero exit (${exit.exitCode})${because}` : `task${because}`
  return move(driver, 'failed', 'started', nowMs, text)
}

/** A task that could not be prepared is rejected; one that could not be started has failed. */
function fail(driver: TaskDriver, error: string, nowMs: number): TaskDriver {
  if (mustEnd(driver)) return move(driver, 'shutdown', 'shutdown', nowMs)
  const isStarted = stateRank(driver.status.state) >= stateRank('starting')
  return move(driver, isStarted ? 'failed' : 'rejected', driver.status.message, nowMs, error)
}

/** The status with a later state; an earlier one changes nothing. */
function move(
  driver: TaskDriver,
  state: TaskState,
  message: string,
  nowMs: number,
  error?: string,
): TaskDriver {
  const before = driver.status
  if (stateRank(state) <= stateRank(before.state)) return driver
  const { started, exit } = driver
  const { listening } = before
  const runningSinceMs = before.runningSinceMs ?? (state === 'running' ? nowMs : undefined)
  const isBegun = stateRank(state) >= stateRank('starting')
  const keptError =
    error ?? (isBegun ? (isEnded(state) ? undefined : started?.warning) : before.error)
  return {
    ...driver,
    status: {
      state,
      atMs: nowMs,
      message,
      ...defined({ error: keptError, runningSinceMs }),
      ...(listening === undefined || isEnded(state) ? {} : { listening }),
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
    },
  }
}

/** The same task begun anew on this node, after its container was removed. */
export function renew(driver: TaskDriver, nowMs: number): TaskDriver {
  const fresh = newDriver(driver.task)
  return {
    ...fresh,
    isPrepared: false,
    isSeen: true,
    status: { state: 'assigned', atMs: nowMs, message: 'restarted while no manager was reached' },
    ...defined({ restarts: driver.restarts }),
  }
}

/** The node's lease is over, and the task runs on it: it is to stop, once the engine is there. */
export function fence(driver: TaskDriver): TaskDriver {
  return { ...driver, isFenced: true }
}
