// Implements `logs` on a worker, which has only the logs of its own tasks.

import { sanitizeText } from '../../../core/base/text.ts'
import type { CliOutput } from '../cli-io.ts'
import type { CommandContext } from '../command.ts'
import { copyContainerLogs } from '../containers/containers.ts'
import { writeLine } from '../messages.ts'
import { truncateId } from '../output/table.ts'
import type { OwnTask } from './own-tasks.ts'

const newline = 10

export async function showOwnLogs(
  context: CommandContext,
  tasks: readonly OwnTask[],
  signal: AbortSignal,
): Promise<void> {
  const { flags, io } = context
  const names = tasks.map(({ slotName }) => slotName).join(', ')
  writeLine(
    io.stderr,
    `This node is a worker, so it shows only the logs of its own tasks: ${names}`,
  )
  const copy = ({ containerId, id, slotName, hostname }: OwnTask): Promise<void> => {
    const shownId = flags.isOn('no-trunc') ? id : truncateId(id)
    const name = flags.isOn('no-task-ids') ? slotName : `${slotName}.${shownId}`
    const prefix = sanitizeText(`${name}@${hostname}    | `)
    const own = { ...io, stdout: prefixed(io.stdout, prefix), stderr: prefixed(io.stderr, prefix) }
    return copyContainerLogs({ ...context, io: flags.isOn('raw') ? io : own }, containerId, signal)
  }
  if (flags.isOn('follow')) await Promise.all(tasks.map(copy))
  else for (const task of tasks) await copy(task)
}

/** Returns an output that writes the prefix at the start of every line. */
function prefixed(output: CliOutput, prefix: string): CliOutput {
  let isAtStart = true
  const writeVerbatim: CliOutput['writeVerbatim'] = (data) => {
    for (let rest = Buffer.from(data); rest.length > 0; ) {
      const line = rest.subarray(0, rest.indexOf(newline) + 1 || rest.length)
      output.writeVerbatim(isAtStart ? Buffer.concat([Buffer.from(prefix), line]) : line)
      isAtStart = line.at(-1) === newline
      rest = rest.subarray(line.length)
    }
  }
  return { ...output, writeVerbatim }
}
