// Starts and ends the wait of an imported service for Docker Swarm (core/object/swarm-hold.ts). The wait
// follows the data, so that a renamed, restored or copied service is not a second writer either.

import { equal } from '../base/equal.ts'
import type { Cluster } from '../object/cluster.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { type HeldData, parseSwarmHold, swarmHoldLabel } from '../object/swarm-hold.ts'
import { writtenData } from '../spec/writers.ts'
import type { Draft } from '../store/draft.ts'
import type { Command, CommandAnswer } from './command.ts'

/** Returns the spec without the label that sets the hold. */
export function withoutHoldLabel(spec: ServiceSpec): ServiceSpec {
  const { [swarmHoldLabel]: text, ...labels } = spec.labels
  return text === undefined ? spec : { ...spec, labels }
}

/**
 * Applies the label of the spec that a client has sent. Without the label, the service keeps its hold,
 * or takes the hold of any data that `before` did not have.
 */
export function followHold(
  draft: Draft,
  id: Service['id'],
  { asked, before }: { readonly asked: ServiceSpec; readonly before?: ServiceSpec },
): void {
  const [text, names] = [asked.labels[swarmHoldLabel], writtenData(asked.task)]
  const service = draft.get('service', id)
  const heldData = draft.cluster()?.heldData ?? []
  if (service === undefined) return
  if (!text) {
    const had = before === undefined ? [] : writtenData(before.task)
    const gained = names.filter((name) => !had.includes(name))
    const found = heldData.find(({ name }) => gained.includes(name))
    if (found !== undefined && service.swarmHold === undefined)
      draft.put<Service>({ ...service, swarmHold: found.hold })
    return
  }
  const hold = parseSwarmHold(text)
  if (hold === undefined) return release(draft, service)
  draft.put<Service>({ ...service, swarmHold: hold })
  const others = heldData.filter(({ name }) => !names.includes(name))
  putHeldData(draft, [...others, ...names.map((name) => ({ name, hold }))])
}

export function releaseService(
  draft: Draft,
  { id }: Extract<Command, { type: 'service.release' }>,
): CommandAnswer {
  const service = draft.get('service', id)
  if (service !== undefined) release(draft, service)
  return { id, warnings: [] }
}

function release(draft: Draft, { swarmHold, ...service }: Service): void {
  if (swarmHold === undefined) return
  draft.put<Service>(service)
  const all = draft.cluster()?.heldData ?? []
  putHeldData(
    draft,
    all.filter(({ hold }) => !equal(hold, swarmHold)),
  )
}

function putHeldData(draft: Draft, heldData: readonly HeldData[]): void {
  const cluster = draft.cluster()
  if (cluster === undefined || equal(cluster.heldData ?? [], heldData)) return
  const { heldData: _, ...rest } = cluster
  draft.put<Cluster>(heldData.length === 0 ? rest : { ...rest, heldData })
}
