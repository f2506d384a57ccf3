// The files of a container as its program finds them, or would find them if it ran: then a helper mounts
// them in a namespace of mounts of its own, and ends when nobody needs them. Whatever happens to the
// agent, no mount is left.

import { closeSync, constants, openSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { readPrefix } from '../../../net/base/streams.ts'
import { CLONE_NEWNS, SIGCHLD } from '../../../net/linux/constants.ts'
import { openPipe, waitForEnd } from '../../../net/linux/spawn.ts'
import { readPipe } from '../../base/sockets.ts'
import { LayerDirectory, readTextBelow } from '../images/layer-directory.ts'
import { LayerWriter, type LayerWriterOptions } from '../images/layer-writer.ts'
import { describeFault, type SpawnInMemory } from './exec.ts'
import { type ImageMountPlan, leaveMounts, mountImage } from './launcher/host-program.ts'
import { failureAddress, type Program, ProgramBuilder } from './launcher/syscall-program.ts'
import { openProcess } from './processes.ts'

/** What is there is the container's to decide, also while we look: so there is no path to it, only functions. */
export interface StoppedFiles {
  readonly enter: () => LayerDirectory
  readonly write: (options: LayerWriterOptions) => LayerWriter
  readonly close: () => void
}

/** What the helper reports: 0 and its pid, or the instruction that has failed and its result. */
const reportBytes = 16

/** Those of a container that runs, with its mounts. Throws conflict when its process is gone. */
export function viewRunning(pid: number, containerId: string): StoppedFiles {
  const processFd = openProcess(pid, containerId)
  try {
    return viewOf(`/proc/self/fd/${processFd}/root`, () => undefined)
  } finally {
    closeSync(processFd)
  }
}

/** The text of a file in a container that runs, by the folder of its process; '' where there is none. */
export function readRunning(processFd: number, path: string): string {
  return readTextBelow(`/proc/self/fd/${processFd}/root/.`, path)
}

/** Held open: whatever becomes of the process by which it was found, it stays that folder. */
function viewOf(path: string, end: () => void): StoppedFiles {
  const fd = openSync(path, constants.O_RDONLY | constants.O_DIRECTORY)
  const root = `/proc/self/fd/${fd}/.`
  return {
    enter: () => new LayerDirectory(root, { isChanged: false }),
    write: (options) => new LayerWriter(root, options),
    close: () => {
      closeSync(fd)
      end()
    },
  }
}

/** Throws engine when they cannot be mounted. Those of a disposable container can only be read. */
export async function viewFiles(plan: ImageMountPlan, spawn: SpawnInMemory): Promise<StoppedFiles> {
  const program = viewProgram(plan)
  const [hold, reports] = [openPipe(), openPipe()]
  try {
    // It ends at once; its child is the helper.
    waitForEnd(spawn(program.bytes, [hold.read, reports.write]))
  } catch (error) {
    closeSync(hold.write)
    closeSync(reports.read)
    throw error
  } finally {
    closeSync(hold.read)
    closeSync(reports.write)
  }
  const report = await readPrefix(readPipe(reports.read), reportBytes)
  const [instruction = 0, result = 0] =
    report.length < reportBytes ? [-1] : [0, 8].map((at) => Number(report.readBigInt64LE(at)))
  if (instruction === 0) {
    try {
      return viewOf(`/proc/${result}/root${plan.directory}/root`, () => closeSync(hold.write))
    } catch (error) {
      closeSync(hold.write)
      throw error
    }
  }
  closeSync(hold.write)
  const why = instruction < 0 ? 'killed' : describeFault(program, instruction, result)
  throw new CodedError('engine', `the files of the container cannot be shown: ${why}`)
}

function viewProgram(plan: ImageMountPlan): Program {
  const program = new ProgramBuilder()
  const helper = program.label()
  program.call('clone', [SIGCHLD, 0, 0, 0, 0], { onZero: helper })
  program.call('exit_group', [0], { onError: 'ignore' })
  program.place(helper)
  program.call('unshare', [CLONE_NEWNS])
  leaveMounts(program)
  // What is disposable may be marked as not whole, and is refused for writing then.
  mountImage(program, { ...plan, isView: plan.isDisposable })
  const mounted = program.words([0, 0])
  program.call('getpid', [], { to: mounted + 8 })
  program.call('write', [1, mounted, reportBytes])
  program.call('read', [0, program.space(8), 1])
  program.call('exit_group', [0], { onError: 'ignore' })
  program.place(program.fault)
  program.call('write', [1, failureAddress, reportBytes], { onError: 'ignore' })
  program.call('exit_group', [1], { onError: 'ignore' })
  return program.build()
}
