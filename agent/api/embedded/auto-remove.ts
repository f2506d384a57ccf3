// Removes containers that were started with `run --rm` when they exit. A container that exits while
// the agent is not running is removed when the agent next starts.

import { reasonOf } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import type { EngineParts } from './request-context.ts'

/**
 * How long to wait for attached clients to read the remaining output before the container is
 * removed. A client that takes longer loses the rest of the output.
 */
const readMsMax = 30_000

/** Removes each `--rm` container when it exits. Returns a function that stops watching. */
export function startAutoRemove(parts: EngineParts): () => void {
  const { runtime, attachments, clock, log } = parts
  const removeNow = async ({ config }: Container): Promise<void> => {
    const late = new Promise<void>((resolve) => clock.after(readMsMax, resolve))
    await Promise.race([attachments.settled(config.id), late])
    await runtime.containers.remove(config.id, AbortSignal.timeout(60_000), { hasVolumes: true })
  }
  const remove = (container: Container): void => {
    const { id } = container.config
    if (record(loadCreateRequest(parts, id)['HostConfig'])['AutoRemove'] !== true) return
    removeNow(container).catch((error: unknown) => {
      log('warn', 'container.not-removed', { container: id, reason: reasonOf(error) })
    })
  }
  for (const container of runtime.containers.list()) {
    if (container.state.status === 'ended') remove(container)
  }
  return runtime.containers.listen(({ type, container }) => {
    if (type === 'ended') remove(container)
  })
}
