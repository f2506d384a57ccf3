// Provides the findings of `agent doctor`, the agent's errors and the disk usage. They are part of
// the description that a node sends to the managers. This code has no timer, and is called whenever
// the description is checked. Every change to the description costs a Raft log entry. To avoid
// needless entries, the same object is returned until something significant changes.

import { realpath, stat, statfs } from 'node:fs/promises'
import { dirname } from 'node:path'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { limits } from '../../core/base/limits.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { minuteMs } from '../../core/base/time.ts'
import {
  type Finding,
  type FullDisk,
  type MachineState,
  troubleKeyOf,
} from '../../core/object/node.ts'
import { exists, inBackground } from '../base/async-files.ts'
import type { Clock } from '../base/clock.ts'
import { findReadOnly } from '../base/read-only-disk.ts'
import { examine, type MachineFacts } from './examine.ts'
import { kernelFindings } from './kernel-findings.ts'
import { readStaticFacts } from './machine-facts.ts'
import { withReadOnlyDisk } from './read-only-disk.ts'

export interface MachineWatchOptions {
  readonly stateDirectory: string
  /** The directories in which the container engine stores its images. */
  readonly otherDirectories: readonly string[]
  /** Docker's socket. It is absent if the node uses the built-in runtime. */
  readonly dockerSocket?: string | undefined
  readonly init: MachineFacts['init']
  readonly clock: Pick<Clock, 'steadyMs'>
  /** Returns the errors of the running agent that have not ended. */
  readonly errors: () => readonly Finding[]
  /** Returns the finding about blocked published ports. Without `isFresh`, it may be minutes old. */
  readonly firewall?: (isFresh: boolean) => readonly Finding[]
  /** Returns the longest stall of the main thread or of a disk in the last hour. */
  readonly longestPauseMs: () => number
}

export interface MachineWatch {
  /**
   * Returns the last known state, and inspects the disks again in the background. If the machine
   * cannot be inspected, the state stays as it is.
   */
  readonly look: () => MachineState
  /** Returns what the kernel lacked at the last check. */
  readonly kernelFindings: () => readonly Finding[]
  /**
   * Repeats all checks immediately, at a user's request. The result includes the given warnings of
   * the agent.
   */
  readonly examine: (agentWarnings: readonly string[]) => Promise<MachineState>
}

const fullPercent = 90
const recoveredPercent = 85
/**
 * A full disk is reported again only after its usage has changed by `stepPercent` percentage points
 * and `reportIntervalMs` has passed.
 */
const stepPercent = 2
const reportIntervalMs = 5 * minuteMs
/**
 * The interval between checks. It is long, because the results change only after a reboot or after
 * the user has fixed a problem.
 */
const examineMs = 10 * minuteMs
/** A shorter pause delays no heartbeat enough to matter, and is normal on a slow machine. */
const stallMsMin = 2_000

/** Resolves when the machine has been inspected for the first time. */
export async function createMachineWatch(options: MachineWatchOptions): Promise<MachineWatch> {
  const { stateDirectory, otherDirectories, init, clock, errors, longestPauseMs } = options
  let state: MachineState = {}
  let findings: readonly Finding[] = []
  let fullDisk: FullDisk | undefined
  let diskAtMs = -Infinity
  let examinedAtMs = -Infinity
  const { dockerSocket } = options
  const runtime = dockerSocket === undefined ? 'embedded' : 'docker'
  let ofKernel: readonly Finding[] = []
  let isFileSystemRefused = false
  let dockerVolumes: string | undefined
  // Nothing waits for Docker, which may be starting or may hang.
  const askDocker = inBackground(async () => {
    if (dockerSocket === undefined) return
    const found = await (await import('./docker-volumes.ts')).findDockerVolumes(dockerSocket)
    dockerVolumes = found ?? dockerVolumes
  })
  let examinedVolumes: string | undefined
  const findingsOf = async (
    agentWarnings: readonly string[],
    isFull: boolean,
  ): Promise<readonly Finding[]> => {
    const lasting = await readStaticFacts({ stateDirectory, runtime, dockerVolumes })
    ofKernel = kernelFindings(lasting)
    isFileSystemRefused = lasting.refusedFileSystem !== undefined
    // A full disk is already reported separately. Pretend that free space is unlimited, so that the
    // free-space check does not report it again.
    const disk = isFull ? { ...lasting.disk, freeBytes: Infinity } : lasting.disk
    const running = { isRoot: true, agent: 'answers', docker: 'absent', closedPorts: [] } as const
    return examine({ ...lasting, ...running, disk, init, agentWarnings })
  }
  const lookAtDisks = inBackground(async () => {
    const nowMs = clock.steadyMs()
    const use = await fullestOf([stateDirectory, ...otherDirectories])
    const next = nextFullDisk(fullDisk, use, nowMs - diskAtMs)
    const isTurned = (next === undefined) !== (fullDisk === undefined)
    const isDue = nowMs - examinedAtMs >= examineMs
    if (isDue || dockerVolumes === undefined) void askDocker()
    if (isTurned || isDue || dockerVolumes !== examinedVolumes) {
      examinedVolumes = dockerVolumes
      const found = await findingsOf([], next !== undefined)
      if (!equal(found.map(identityOf), findings.map(identityOf))) findings = found
      examinedAtMs = nowMs
    }
    if (next !== fullDisk) diskAtMs = nowMs
    fullDisk = next
  })
  const stateWith = (fullDisk: FullDisk | undefined, found: readonly Finding[]): MachineState => {
    const point = orAsBefore(undefined, () => findReadOnly([stateDirectory, ...otherDirectories]))
    const all = [...errors(), ...found, ...(options.firewall?.(false) ?? [])]
    const pauseMs = longestPauseMs()
    return {
      ...(point === undefined
        ? stateOf(fullDisk, all)
        : { ...stateOf(undefined, withReadOnlyDisk(point, all)), isDiskReadOnly: true }),
      ...(isFileSystemRefused && { isFileSystemRefused }),
      ...(pauseMs >= stallMsMin && { stallSeconds: Math.round(pauseMs / 1_000) }),
    }
  }
  const look = (): MachineState => {
    void lookAtDisks()
    const next = stateWith(fullDisk, findings)
    if (!equal(next, state)) state = next
    return state
  }
  await lookAtDisks()
  // The first look resolves the directories, which must happen before the daemon serves.
  look()
  return {
    look,
    kernelFindings: () => ofKernel,
    examine: async (agentWarnings) => {
      await lookAtDisks()
      examinedAtMs = -Infinity
      options.firewall?.(true)
      await lookAtDisks()
      try {
        const use = fullDisk && (await fullestOf([stateDirectory, ...otherDirectories]))
        return stateWith(use, await findingsOf(agentWarnings, use !== undefined))
      } catch (error) {
        if (codeOf(error) === '') throw error
        return look()
      }
    },
  }
}

/** Returns the disk state to report, given the previous report and its age. */
export function nextFullDisk(
  told: FullDisk | undefined,
  use: FullDisk,
  toldAgoMs: number,
): FullDisk | undefined {
  if (told === undefined) return use.percent >= fullPercent ? use : undefined
  if (use.percent < recoveredPercent) return undefined
  const hasMoved =
    Math.abs(use.percent - told.percent) >= stepPercent ||
    (use.percent === 100) !== (told.percent === 100)
  return hasMoved && toldAgoMs >= reportIntervalMs ? use : told
}

/**
 * Returns the usage of the fullest disk. As in df, blocks that are reserved for root count as
 * neither used nor free.
 */
async function fullestOf(directories: readonly string[]): Promise<FullDisk> {
  let fullest: FullDisk = { percent: 0, freeBytes: 0 }
  for (const directory of directories) {
    if (!(await exists(directory))) continue
    const { blocks, bfree, bavail, bsize } = await statfs(directory)
    const used = blocks - bfree
    const percent =
      used + bavail <= 0 ? 0 : Math.min(100, Math.ceil((100 * used) / (used + bavail)))
    if (percent <= fullest.percent) continue
    const mountPoint = percent < recoveredPercent ? '/' : await mountPointOf(directory)
    fullest = { percent, freeBytes: bavail * bsize, ...(mountPoint !== '/' && { mountPoint }) }
  }
  return fullest
}

async function mountPointOf(directory: string): Promise<string> {
  let path = await realpath(directory)
  const { dev } = await stat(path)
  while (path !== '/' && (await stat(dirname(path))).dev === dev) path = dirname(path)
  return path
}

function identityOf(finding: Finding): string {
  return `${finding.level} ${troubleKeyOf.finding(finding)}`
}

function stateOf(fullDisk: FullDisk | undefined, all: readonly Finding[]): MachineState {
  // The ID of a problem is derived from the start of its text, and must be unique.
  const distinct = [...Map.groupBy(all, identityOf).values()].flatMap((same) => same.slice(0, 1))
  const findings = distinct.slice(0, limits.findingsMax)
  return {
    ...defined({ fullDisk }),
    ...(findings.length === 0 ? {} : { findings }),
  }
}

/**
 * Returns the previous state if a system call fails, for example because of a descriptor shortage
 * or a failing disk.
 */
function orAsBefore<State>(before: State, read: () => State): State {
  try {
    return read()
  } catch (error) {
    if (error instanceof Error && 'code' in error) return before
    throw error
  }
}
