// A container as this process holds it: what is stored of it, and what happens to it now.

import { CodedError } from '../../../core/base/error.ts'
import type { JsonRecord } from '../../../core/base/loose-json.ts'
import type { ContainerState, ResolvedConfig } from './container.ts'
import type { StoredContainer } from './container-files.ts'
import type { NotifyFifo } from './launcher/launcher.ts'

export interface HeldContainer {
  config: ResolvedConfig
  state: ContainerState
  /** What was asked for, in the JSON of Docker's API. */
  request: JsonRecord
  /** A person wants it to run, or not to; undefined: nobody has said. */
  isWanted: boolean | undefined
  /** Open while its launcher lives. */
  notifyFifo: NotifyFifo | undefined
  /** Called at its start and its end. */
  readonly waiting: Set<() => void>
  isStarting: boolean
  /** It has ended, which is being written down. */
  isEnding: boolean
  /** Who ends it, if that is not its own doing. */
  endReason: string | undefined
  /** Its folder says how it ended last. */
  hasEnd: boolean
  removing: Promise<void> | undefined
  /** An earlier agent has begun to start it, and was gone before it ran. */
  begun: Promise<void> | undefined
  /** What was left of its last run is gone. */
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
    waiting: new Set(),
    isStarting: false,
    isEnding: false,
    endReason: undefined,
    removing: undefined,
    begun: undefined,
    cleared: Promise.resolve(),
  }
}

/** Resolves at its next start or end, or when the signal aborts. */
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

/** Throws conflict for one that is being started or removed. */
export function checkIdle({ isStarting, removing, config }: HeldContainer): void {
  if (isStarting) throw new CodedError('conflict', `container ${config.id} is being started`)
  if (removing === undefined) return
  throw new CodedError('conflict', `removal of container ${config.id} is already in progress`)
}

export function isRunning({ state }: HeldContainer): boolean {
  return state.status === 'running'
}

/** Throws conflict for one that does not run. */
export function checkRunning(held: HeldContainer): void {
  if (isRunning(held)) return
  throw new CodedError('conflict', `Container ${held.config.id} is not running`)
}
