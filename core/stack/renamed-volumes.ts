// Notices a stack that was removed and is deployed again under another name. The names of its volumes
// begin with the stack's name, so its services would start without their data. The same goes for a
// renamed service and its replica volumes.

import { indexBy } from '../base/maps.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import type { RevisionService } from '../object/stack-revision.ts'
import { replicaPaths, replicaPrefix } from '../object/volume/replica-volumes.ts'
import { isNodeVolume, serviceOfSlot, type Volume } from '../object/volume/volume.ts'
import { isSameProgram } from '../spec/writers.ts'
import type { View } from '../store/view.ts'
import type { StackState } from './state.ts'

/** Warns about each new volume if the same service of a removed stack has written to its counterpart. */
export function renameWarnings(
  view: View,
  stack: string,
  specs: readonly ServiceSpec[],
): readonly string[] {
  // A service that already runs has its own data, and must not be led to that of another stack.
  const added = specs.filter(({ name }) => view.named('service', name) === undefined)
  const created = added.flatMap((spec) =>
    volumesOf(spec)
      .filter((name) => name.startsWith(`${stack}_`) && view.get('volume', name) === undefined)
      .map((name) => ({ name, key: keyOf(stack, spec.name, name) })),
  )
  if (created.length === 0) return []
  const running = view.all('service').map(({ spec }) => spec)
  const stacks = new Set(running.map(({ labels }) => labels[namespaceLabel]))
  const mounted = new Set([...running, ...specs].flatMap(volumesOf))
  const left = view
    .all('volume')
    .filter(({ name }) => !mounted.has(name))
    .sort((a, b) => b.createdAtMs - a.createdAtMs)
  const byKey = indexBy(left, (volume) =>
    writersOf(volume).flatMap((each) => (stacks.has(each.stack) ? [] : each.key)),
  )
  const warnings = created.flatMap(({ name, key }) => {
    const old = byKey.get(key)?.[0]?.name
    if (old === undefined) return []
    return `Volume ${name} starts empty, but volume ${old} of a removed stack still exists. To use that data, declare the volume with "name: ${old}" and deploy again. To use its latest backup, run "agent volume restore --from ${old} ${name}".`
  })
  return [...new Set(warnings)]
}

/** Warns if a new service runs the program of a service with replica volumes that has left the files. */
export function renamedServiceWarnings(
  { services }: StackState,
  wanted: readonly RevisionService[],
): readonly string[] {
  const listed = new Set(wanted.flatMap(({ spec, isUnlisted }) => (isUnlisted ? [] : spec.name)))
  const added = wanted.map(({ spec }) => spec).filter(({ name }) => !services.has(name))
  return [...services.values()].flatMap(({ stored: old }) => {
    const [path] = listed.has(old.name) ? [] : replicaPaths(old.name, old.task)
    const heir = path === undefined ? undefined : added.find((each) => isSameProgram(each, old))
    if (path === undefined || heir === undefined) return []
    const volume = `${replicaPrefix(old.name, path)}.1`
    if (volumesOf(heir).includes(volume)) return []
    return `Service ${heir.name} does not get the data that service ${old.name} has in ${path}, because a volume without a name belongs to its service. To use that data, keep the service's name, or mount a volume that is declared with "name: ${volume}".`
  })
}

/** The volume of the first replica stands for those of the others. */
function volumesOf({ task }: ServiceSpec): readonly string[] {
  const mounts = (task.container.mounts ?? []).filter(isNodeVolume)
  return mounts.map(({ source = '' }) => source.replaceAll('{{.Task.Slot}}', '1'))
}

/** A stack's name may contain underscores, so every prefix that a slot shares with the volume counts. */
function writersOf({
  name,
  places,
}: Volume): readonly { readonly stack: string; readonly key: string }[] {
  const slots = places.flatMap((place) => (place.isMade === true ? place.slots : []))
  return [...name.matchAll(/_/g)].flatMap(({ index }) => {
    const stack = name.slice(0, index)
    return slots
      .filter((slot) => slot.startsWith(`${stack}_`))
      .map((slot) => ({ stack, key: keyOf(stack, serviceOfSlot(slot), name) }))
  })
}

function keyOf(stack: string, service: string, volume: string): string {
  return `${service.slice(stack.length)} ${volume.slice(stack.length)}`
}
