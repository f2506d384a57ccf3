// Selects the services whose tasks can cause a problem in the status.

import { isOneOff } from '../object/one-off.ts'
import type { Service } from '../object/service.ts'
import { isStopped } from '../spec/stopped.ts'
import type { View } from '../store/view.ts'

/** Leaves out the services that were stopped on purpose, and one-off jobs, whose clients report them. */
export function watchedServices(view: Pick<View, 'all'>): readonly Service[] {
  return view.all('service').filter(({ spec }) => !isStopped(spec) && !isOneOff(spec.labels))
}
