// Defines the in-memory record of a container, which combines its stored data with its current
// activity.

import { CodedError } from '../../../core/base/error.ts'
import type { JsonRecord } from '../../../core/base/loose-json.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import type { StoredContainer } from './container-files.ts'
import type { LaunchStatus } from './launcher/launch-status.ts'
import type { NotifyFifo } from './launcher/launcher.ts'

export interface HeldContainer {
  config: ResolvedConfig
  state: ContainerState
  /** The create request, in the JSON of Docker's API. */
  request: JsonRecord
  /**
   * Whether the user wants the container to run. It is undefined if the container has never been
   * started and never been stopped.
   */
  isWanted: boolean | undefined
  /**
   * The FIFO through which the container's launcher process notifies the agent. It is open while
   * the launcher is running.
   */
  notifyFifo: NotifyFifo | undefined
  /** The launcher's status file, as it was last read. */
  status: LaunchStatus | undefined
  /** Resolves when the launcher's notifications so far have been processed. */
  notified: Promise<void>
  /** Callbacks to run when the container starts or exits. */
  readonly waiting: Set<() => void>
  isStarting: boolean
  /** Whether the container has exited and its exit state is being written. */
  isEnding: boolean
  /** Whether the container is being stopped because the machine is shutting down. */
  isShutDown: boolean
  /** Whether the container's directory contains an exit state. */
  hasEnd: boolean
  removing: Promise<void> | undefined
  /**
   * Set if an earlier agent process began to start the container. Resolves when that attempt has
   * finished.
   */
  begun: Promise<void> | undefined
  /** Resolves when the cgroups of the container's last run have been removed. */
  cleared: Promise<void>
}

export const createdState: ContainerState = {
  status: 'created',
  pid: 0,
  exitCode: 0,
  isOomKilled: false,
}

export function holdContainer({ config, request, end, isWanted }: StoredContainer): HeldContainer {
  return {
    config,
    state: end ?? createdState,
    request,
    isWanted,
    hasEnd: end !== undefined,
    notifyFifo: undefined,
    status: undefined,
    notified: Promise.resolve(),
    waiting: new Set(),
    isStarting: false,
    isEnding: false,
    isShutDown: false,
    removing: undefined,
    begun: undefined,
    cleared: Promise.resolve(),
  }
}

/** Resolves when the container next starts or exits, or when the signal aborts. */
export function nextChange(held: HeldContainer, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const wake = (): void => {
      held.waiting.delete(wake)
      signal?.removeEventListener('abort', wake)
      resolve()
    }
    held.waiting.add(wake)
    signal?.addEventListener('abort', wake, { once: true })
  })
}

/** Throws `conflict` if the container is being started or removed. */
export function checkIdle({ isStarting, removing, config }: HeldContainer): void {
  if (isStarting) throw new CodedError('conflict', `container ${config.id} is being started`)
  if (removing === undefined) return
  throw new CodedError('conflict', `removal of container ${config.id} is already in progress`)
}

export function isRunning({ state }: HeldContainer): boolean {
  return state.status === 'running'
}

/** Throws `conflict` if the container is not running. */
export function checkRunning(held: HeldContainer): void {
  if (isRunning(held)) return
  throw new CodedError('conflict', `Container ${held.config.id} is not running`)
}
