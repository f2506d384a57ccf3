// Notes the lasting exposures of services. Commands warn about them too, but `docker stack deploy` prints
// no warning for a new service. They are not problems, because a firewall may cover them.

import { defined } from '../base/defined.ts'
import { type Exposure, exposuresOf } from '../control/exposures.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatNames } from './wording.ts'

/** One mistake in a template can affect every service, and must not hide the other notes. */
const notesMax = 5

export function findExposureNotes(view: View, context: StatusContext): readonly FoundCondition[] {
  // A worker knows only parts of the specs.
  if (context.alone !== undefined) return []
  // A followed stack has its own notes, with the warnings of its commit.
  const specs = view
    .all('service')
    .map(({ spec }) => spec)
    .filter(({ labels }) => view.get('stack', labels[namespaceLabel] ?? '')?.source === undefined)
  return abridge(exposuresOf(view, specs).filter(({ isLasting }) => isLasting)).map(
    ({ serviceName, text }) => ({
      id: `exposure:${serviceName}`,
      kind: 'service',
      subject: serviceName,
      title: `${serviceName} is exposed`,
      message: text,
      sinceMs: context.nowMs,
      isUrgent: false,
      follows: [],
      isNote: true,
      ...defined({ serviceId: view.named('service', serviceName)?.id }),
    }),
  )
}

function abridge(all: readonly Exposure[]): readonly Exposure[] {
  const next = all[notesMax]
  if (next === undefined || all.length === notesMax + 1) return all
  const names = new Set(all.slice(notesMax).map(({ serviceName }) => serviceName))
  const text = `Other settings expose ${formatNames([...names])}. The next deployment or update names each setting.`
  return [...all.slice(0, notesMax), { ...next, text }]
}
