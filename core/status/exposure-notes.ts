// Notes the lasting exposures of services. Commands warn about them too, but `docker stack deploy` prints
// no warning for a new service. They are not problems, because a firewall may cover them.

import { defined } from '../base/defined.ts'
import { exposuresOf } from '../control/exposures.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'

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
  return exposuresOf(view, specs)
    .filter(({ isLasting }) => isLasting)
    .slice(0, notesMax)
    .map(({ serviceName, text }) => ({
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
    }))
}
