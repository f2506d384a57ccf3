// Starts and ends the wait of an imported service for Docker Swarm (core/object/swarm-hold.ts). The wait
// follows the data, so that a renamed, restored or copied service is not a second writer either.

import { present } from '../base/assert.ts'
import { equal } from '../base/equal.ts'
import { endDelaysAround } from '../control/restart.ts'
import type { Cluster } from '../object/cluster.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import {
  type HeldData,
  parseSwarmHold,
  type SwarmHold,
  swarmHoldLabel,
} from '../object/swarm-hold.ts'
import { writtenData } from '../spec/writers.ts'
import type { Draft } from '../store/draft.ts'
import type { Command, CommandAnswer } from './command.ts'

/** Returns the spec without the label that sets the hold. */
export function withoutHoldLabel(spec: ServiceSpec): ServiceSpec {
  const { [swarmHoldLabel]: text, ...labels } = spec.labels
  return text === undefined ? spec : { ...spec, labels }
}

/**
 * Applies the label of the spec that a client has sent. `before` is the spec that an update replaces.
 *
 *   the label names a hold     the service waits, and its data is marked as held
 *   the label is `false`       the wait ends
 *   the label is absent        the service keeps its hold, or inherits the hold of its new data
 */
export function followHold(
  draft: Draft,
  id: Service['id'],
  { asked, before }: { readonly asked: ServiceSpec; readonly before?: ServiceSpec },
): void {
  const service = present(draft.get('service', id), 'the service')
  const text = asked.labels[swarmHoldLabel] ?? ''
  if (text === '') return inheritHold(draft, service, addedData(before, asked))
  const hold = parseSwarmHold(text)
  if (hold === undefined) release(draft, service)
  else startHold(draft, service, { hold, names: writtenData(asked.task) })
}

/**
 * Returns the data that a service begins to write. Data that the service already had does not count,
 * because an unrelated update must not stop a service that was running before the import. Unlike
 * `gainedData`, this ignores the label that allows sharing, which does not cover Swarm's containers.
 */
function addedData(before: ServiceSpec | undefined, after: ServiceSpec): readonly string[] {
  const had = before === undefined ? [] : writtenData(before.task)
  return writtenData(after.task).filter((name) => !had.includes(name))
}

function inheritHold(draft: Draft, service: Service, names: readonly string[]): void {
  // A service has one hold. Replacing it would end the wait for the Swarm services that it names.
  if (service.swarmHold !== undefined) return
  const held = heldDataOf(draft).find(({ name }) => names.includes(name))
  if (held !== undefined) draft.put<Service>({ ...service, swarmHold: held.hold })
}

/** The cluster records the data too, so that the hold outlasts a service that is removed. */
function startHold(
  draft: Draft,
  service: Service,
  { hold, names }: { readonly hold: SwarmHold; readonly names: readonly string[] },
): void {
  draft.put<Service>({ ...service, swarmHold: hold })
  holdData(
    draft,
    names.map((name) => ({ name, hold })),
  )
}

/** Makes every service that gets this data wait. A repeated import replaces the data's earlier hold. */
export function holdData(draft: Draft, added: readonly HeldData[]): void {
  const names = new Set(added.map(({ name }) => name))
  const others = heldDataOf(draft).filter(({ name }) => !names.has(name))
  putHeldData(draft, [...others, ...added])
}

export function releaseService(
  draft: Draft,
  { id }: Extract<Command, { type: 'service.release' }>,
): CommandAnswer {
  const service = draft.get('service', id)
  if (service?.swarmHold !== undefined) {
    release(draft, service)
    endDelaysAround(draft, service)
  }
  return { id, warnings: [] }
}

/** Ends the service's wait, and frees all data that has the same hold. */
function release(draft: Draft, { swarmHold, ...service }: Service): void {
  if (swarmHold === undefined) return
  draft.put<Service>(service)
  const others = heldDataOf(draft).filter(({ hold }) => !equal(hold, swarmHold))
  putHeldData(draft, others)
}

function heldDataOf(draft: Draft): readonly HeldData[] {
  return draft.cluster()?.heldData ?? []
}

function putHeldData(draft: Draft, heldData: readonly HeldData[]): void {
  const cluster = draft.cluster()
  if (cluster === undefined || equal(cluster.heldData ?? [], heldData)) return
  const { heldData: _, ...rest } = cluster
  draft.put<Cluster>(heldData.length === 0 ? rest : { ...rest, heldData })
}
