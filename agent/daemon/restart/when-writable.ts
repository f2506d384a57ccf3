// Restarts an agent that has started on a read-only disk once the disk is writable again. Such an agent
// runs without its manager and without an exclusive lock.

import { reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { Clock } from '../../base/clock.ts'

const pollMs = 2_000

export function restartWhenWritable(options: {
  readonly isReadOnly: () => boolean
  readonly restart: () => Promise<void>
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
}): void {
  const { isReadOnly, restart, clock, log } = options
  clock.after(pollMs, () => {
    if (isReadOnly()) return restartWhenWritable(options)
    log('info', 'disk.writable', {})
    restart().catch((error: unknown) =>
      log('warn', 'agent.not-restarted', { reason: reasonOf(error) }),
    )
  })
}
