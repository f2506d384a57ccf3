// Starts and ends the wait of an imported service for Docker Swarm (core/object/swarm-hold.ts).

import { defined } from '../base/defined.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { parseSwarmHold, swarmHoldLabel } from '../object/swarm-hold.ts'
import type { Draft } from '../store/draft.ts'
import type { Command, CommandAnswer } from './command.ts'

/** Returns the spec without the label that sets the hold. */
export function withoutHoldLabel(spec: ServiceSpec): ServiceSpec {
  const { [swarmHoldLabel]: text, ...labels } = spec.labels
  return text === undefined ? spec : { ...spec, labels }
}

/** Applies the label of the spec that a client has sent. Without the label, the hold is kept. */
export function followHoldLabel(draft: Draft, id: Service['id'], { labels }: ServiceSpec): void {
  const text = labels[swarmHoldLabel]
  if (text) setHold(draft, id, parseSwarmHold(text))
}

export function releaseService(
  draft: Draft,
  { id }: Extract<Command, { type: 'service.release' }>,
): CommandAnswer {
  setHold(draft, id, undefined)
  return { id, warnings: [] }
}

function setHold(draft: Draft, id: Service['id'], swarmHold: Service['swarmHold']): void {
  const service = draft.get('service', id)
  if (service === undefined || service.swarmHold === swarmHold) return
  const { swarmHold: _, ...rest } = service
  draft.put<Service>({ ...rest, ...defined({ swarmHold }) })
}
