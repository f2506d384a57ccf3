// Gives access to a container's files as the container's program would see them. For a stopped
// container, a helper process mounts the files in its own mount namespace, and exits when the
// caller closes the view. No mount is left behind, even if the agent crashes.

import { closeSync, constants, openSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { readPrefix } from '../../../net/base/streams.ts'
import { CLONE_NEWNS, SIGCHLD } from '../../../net/linux/constants.ts'
import { openPipe, waitForEnd } from '../../../net/linux/spawn.ts'
import { readPipe } from '../../base/sockets.ts'
import { LayerDirectory, readTextBelow } from '../images/layer-directory.ts'
import { LayerWriter, type LayerWriterOptions } from '../images/layer-writer.ts'
import { describeFailure, type SpawnInMemory } from './exec.ts'
import { type ImageMountPlan, isolateMounts, mountImage } from './launcher/host-program.ts'
import { failureAddress, type Program, ProgramBuilder } from './launcher/syscall-program.ts'
import { openProcess } from './processes.ts'

/**
 * Access to a container's files. This interface has functions instead of a directory path. Using a
 * path would be unsafe, because the container can change its files at any time.
 */
export interface ContainerFileView {
  readonly enter: () => LayerDirectory
  readonly write: (options: LayerWriterOptions) => LayerWriter
  readonly close: () => void
}

/**
 * The size of the helper's report. On success, the report contains 0 and the helper's process ID.
 * On failure, it contains the failed instruction and its result.
 */
const reportBytes = 16

/**
 * Opens the files of a running container, including its mounts. Throws `conflict` if its process has
 * exited.
 */
export function viewRunning(pid: number, containerId: string): ContainerFileView {
  const processFd = openProcess(pid, containerId)
  try {
    return viewOf(`/proc/self/fd/${processFd}/root`, () => undefined)
  } finally {
    closeSync(processFd)
  }
}

/**
 * Reads a text file in a running container through the /proc directory of the container's process.
 * Returns an empty string if the file does not exist.
 */
export function readRunning(processFd: number, path: string): string {
  return readTextBelow(`/proc/self/fd/${processFd}/root/.`, path)
}

/**
 * Opens the container's root directory and keeps it open, so that the files stay accessible even if
 * the process exits.
 */
function viewOf(path: string, end: () => void): ContainerFileView {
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

/**
 * Mounts and opens the files of a stopped container. Throws an error with the code `engine` if the
 * mount fails. The files are read-only if `plan.isDisposable` is true.
 */
export async function viewFiles(
  plan: ImageMountPlan,
  spawn: SpawnInMemory,
): Promise<ContainerFileView> {
  const program = viewProgram(plan)
  const [hold, reports] = [openPipe(), openPipe()]
  try {
    // The spawned process exits immediately after it forks the helper.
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
  const why = instruction < 0 ? 'killed' : describeFailure(program, instruction, result)
  throw new CodedError('engine', `cannot access the files of the container: ${why}`)
}

function viewProgram(plan: ImageMountPlan): Program {
  const program = new ProgramBuilder()
  const helper = program.label()
  program.call('clone', [SIGCHLD, 0, 0, 0, 0], { onZero: helper })
  program.call('exit_group', [0], { onError: 'ignore' })
  program.place(helper)
  program.call('unshare', [CLONE_NEWNS])
  isolateMounts(program)
  // The file system of a disposable container is mounted read-only. It was mounted earlier with the
  // `volatile` option, and overlayfs then rejects another writable mount.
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
