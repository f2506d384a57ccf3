// Decides which of the traffic processes that have a successor must end.

import { dayMs } from '../../core/base/time.ts'

export const retiredMsMax = dayMs

export interface Retired {
  readonly retiredMs: number
  readonly isIdle: boolean
  /** False for the process of a failed trial. */
  readonly isProven: boolean
}

export interface Circumstances {
  readonly isOnTrial: boolean
  readonly isMemoryShort: boolean
}

/**
 * Returns the processes to end, each with the reason. One process may stay. During a trial all may
 * stay, because a rollback returns to the preceding process and its own predecessor.
 */
export function chooseEnded<Process extends Retired>(
  retired: readonly Process[],
  { isOnTrial, isMemoryShort }: Circumstances,
): ReadonlyMap<Process, string> {
  const ended = new Map<Process, string>()
  for (const one of retired) {
    if (one.isIdle) ended.set(one, 'its last connection has closed')
    else if (one.retiredMs >= retiredMsMax) ended.set(one, 'it was replaced a day ago')
    else if (isMemoryShort && !isOnTrial) ended.set(one, 'the machine is low on memory')
  }
  const [, ...surplus] = retired
    .filter((one) => !ended.has(one))
    .sort((a, b) => Number(b.isProven) - Number(a.isProven) || a.retiredMs - b.retiredMs)
  if (!isOnTrial) for (const one of surplus) ended.set(one, 'only one earlier process is kept')
  return ended
}
