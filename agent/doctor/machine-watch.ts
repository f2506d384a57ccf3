// Machine watch: the doctor's rules and the fullness of the disk, for a node's description. It has no timer, and is
// asked whenever the description is checked. Each different answer costs the cluster a log entry, so the answer stays
// the same object while nothing changes that anybody would act on.

import { existsSync, statfsSync } from 'node:fs'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { limits } from '../../core/base/limits.ts'
import { minuteMs } from '../../core/base/time.ts'
import {
  type Finding,
  type FullDisk,
  type MachineState,
  troubleKeyOf,
} from '../../core/object/node.ts'
import type { Clock } from '../base/clock.ts'
import { examine, type MachineFacts } from './examine.ts'
import { readLastingFacts } from './machine-facts.ts'

export interface MachineWatchOptions {
  readonly stateDirectory: string
  /** Where an engine keeps its images. */
  readonly otherDirectories: readonly string[]
  readonly init: MachineFacts['init']
  readonly clock: Pick<Clock, 'steadyMs'>
}

export interface MachineWatch {
  /** Never throws: what cannot be read is as it was. */
  readonly look: () => MachineState
  /** For somebody who asks now: all is read anew, and these warnings of the agent count too. */
  readonly examine: (agentWarnings: readonly string[]) => MachineState
}

const fullPercent = 90
const roomyPercent = 85
/** A full disk is told again when it has moved by so many points, and not sooner than this. */
const stepPercent = 2
const retellMs = 5 * minuteMs
/** The rules read some files, and their answers change with a reboot or a repair. */
const examineMs = 10 * minuteMs

export function createMachineWatch(options: MachineWatchOptions): MachineWatch {
  const { stateDirectory, otherDirectories, init, clock } = options
  let state: MachineState = {}
  let diskAtMs = -Infinity
  let examinedAtMs = -Infinity
  const findingsOf = (agentWarnings: readonly string[], isFull: boolean): readonly Finding[] => {
    const lasting = readLastingFacts(stateDirectory)
    // A full disk is one thing that is wrong, not two.
    const disk = isFull ? { ...lasting.disk, freeBytes: Infinity } : lasting.disk
    const running = { isRoot: true, agent: 'answers', docker: 'absent', closedPorts: [] } as const
    return examine({ ...lasting, ...running, disk, init, agentWarnings }).slice(
      0,
      limits.findingsMax,
    )
  }
  const look = (): MachineState =>
    orAsBefore(state, () => {
      const nowMs = clock.steadyMs()
      const use = fullestOf([stateDirectory, ...otherDirectories])
      const fullDisk = nextFullDisk(state.fullDisk, use, nowMs - diskAtMs)
      const isTurned = (fullDisk === undefined) !== (state.fullDisk === undefined)
      if (fullDisk !== state.fullDisk) diskAtMs = nowMs
      let { findings = [] } = state
      if (isTurned || nowMs - examinedAtMs >= examineMs) {
        const found = findingsOf([], fullDisk !== undefined)
        if (!equal(found.map(identityOf), findings.map(identityOf))) findings = found
        examinedAtMs = nowMs
      }
      const next = stateOf(fullDisk, findings)
      if (!equal(next, state)) state = next
      return state
    })
  return {
    look,
    examine: (agentWarnings) => {
      examinedAtMs = -Infinity
      const { fullDisk } = look()
      return orAsBefore(state, () => {
        const use = fullDisk && fullestOf([stateDirectory, ...otherDirectories])
        return stateOf(use, findingsOf(agentWarnings, use !== undefined))
      })
    },
  }
}

/** What is to be told of a disk, after what was told so long ago. */
export function nextFullDisk(
  told: FullDisk | undefined,
  use: FullDisk,
  toldAgoMs: number,
): FullDisk | undefined {
  if (told === undefined) return use.percent >= fullPercent ? use : undefined
  if (use.percent < roomyPercent) return undefined
  const hasMoved =
    Math.abs(use.percent - told.percent) >= stepPercent ||
    (use.percent === 100) !== (told.percent === 100)
  return hasMoved && toldAgoMs >= retellMs ? use : told
}

/** As df counts: blocks that only root may use are neither used nor free. */
function fullestOf(directories: readonly string[]): FullDisk {
  let fullest = { percent: 0, freeBytes: 0 }
  for (const directory of directories.filter((each) => existsSync(each))) {
    const { blocks, bfree, bavail, bsize } = statfsSync(directory)
    const used = blocks - bfree
    const percent =
      used + bavail <= 0 ? 0 : Math.min(100, Math.ceil((100 * used) / (used + bavail)))
    if (percent > fullest.percent) fullest = { percent, freeBytes: bavail * bsize }
  }
  return fullest
}

function identityOf(finding: Finding): string {
  return `${finding.level} ${troubleKeyOf.finding(finding)}`
}

function stateOf(fullDisk: FullDisk | undefined, findings: readonly Finding[]): MachineState {
  return {
    ...defined({ fullDisk }),
    ...(findings.length === 0 ? {} : { findings }),
  }
}

/** The kernel may refuse anything: there are no descriptors, or the disk is dying. */
function orAsBefore(before: MachineState, read: () => MachineState): MachineState {
  try {
    return read()
  } catch (error) {
    if (error instanceof Error && 'code' in error) return before
    throw error
  }
}
