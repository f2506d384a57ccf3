// Containers that go by themselves: `run --rm`. One whose end no agent has seen goes at the next start.

import { reasonOf } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { Container } from '../../containers/runtime/containers.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import type { EngineParts } from './request-context.ts'

/** Whoever reads so slowly that it lasts longer has lost what is left. */
const readMsMax = 30_000

/** Removes them as they end; returns how to stop that. */
export function removeTemporary(parts: EngineParts): () => void {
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
