// Keeps a one-off command from starting a service's own server on the data of its running task.

import { isJob, type ServiceSpec } from '../../../core/object/service.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import { databaseOf } from '../../../core/spec/databases.ts'
import { gainedData, isSameProgram } from '../../../core/spec/writers.ts'
import { type CommandContext, exitError } from '../command.ts'
import { writeWarning } from '../messages.ts'
import { slotTasks } from '../tasks/slot-tasks.ts'
import { hasEnded } from '../tasks/stop-wait.ts'

/**
 * Throws for a well-known database, whose lock file does not always work across containers. Warns about
 * any other program, because it may be able to share its files.
 */
export async function checkSecondServer(
  { api, io }: CommandContext,
  { spec, serviceId }: { readonly spec: ServiceSpec; readonly serviceId: string },
  job: ServiceSpec,
): Promise<void> {
  const [written] = gainedData(job, undefined)
  if (written === undefined || serviceId === '' || isJob(spec.mode)) return
  const { args = [] } = job.task.container
  if (args.some((word) => /^(--(help|version|print-defaults)|-[VC?])$/.test(word))) return
  const [database] = databaseOf(job)?.sources ?? []
  if (database === undefined && !isSameProgram(spec, job)) return
  if ((await slotTasks(api, serviceId)).every(hasEnded)) return
  const text = `starts a second server on ${describeVolume(database ?? written)} beside the running service ${spec.name}, which can corrupt the data. Name another command, use "agent exec", or stop the service first`
  if (database !== undefined) throw exitError(`nothing was run, because the command ${text}`, 1)
  writeWarning(io, `The command ${text}.`)
}
