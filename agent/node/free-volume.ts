// The containers of finished tasks are kept for their logs, and an engine refuses to remove a volume
// that any container mounts. This file removes such containers when a user removes their volume.

import { CodedError } from '../../core/base/error.ts'
import { isWanted } from '../../core/object/task.ts'
import type { NodeHoldings } from '../../core/status/volume/node-holdings.ts'
import type { Executor } from '../containers/executor.ts'
import type { WorkerHost } from '../worker/worker-host.ts'

interface Parts {
  readonly executor: Pick<Executor, 'volumeHost' | 'remove'>
  readonly host: Pick<WorkerHost, 'tasks' | 'finished'>
  readonly storage: { readonly holdings: () => Promise<NodeHoldings | undefined> }
}

/**
 * Removes the containers that mount the volume, if all belong to finished tasks. Otherwise it removes
 * nothing, and throws `conflict` with Docker's message and a remedy. A volume that no task's container
 * mounts is left to the engine.
 */
export async function freeVolume(
  { executor, host, storage }: Parts,
  name: string,
  signal: AbortSignal,
): Promise<void> {
  const users = (await executor.volumeHost().containers(signal)).filter(({ mounts }) =>
    mounts.some(({ source }) => source === name),
  )
  if (users.every(({ taskId }) => taskId === undefined)) return
  const refusal = (reason: string): CodedError =>
    new CodedError(
      'conflict',
      `remove ${name}: volume is in use - [${users.map(({ id }) => id).join(', ')}]: ${reason}`,
    )
  const neededBy = (service: string): CodedError =>
    refusal(
      `service ${service} mounts the volume; first remove that mount, or stop or remove the service`,
    )
  const finished = users.map((user) => {
    const task = host.tasks().find(({ id }) => id === user.taskId)
    if (task === undefined) throw refusal(`first remove container ${user.name}`)
    if (!user.isRunning && host.finished().some(({ id }) => id === task.id)) return task
    if (isWanted(task)) throw neededBy(task.serviceName)
    throw refusal(
      `a task of service ${task.serviceName} is still stopping; try again when it has ended`,
    )
  })
  // On a drained node, a service that still needs its volume has only finished tasks.
  const owner = (await storage.holdings())?.owned.find((each) => each.name === name)
  if (owner?.isNeeded === true) throw neededBy(owner.service)
  for (const task of finished) await executor.remove(task.id, signal, task)
}
