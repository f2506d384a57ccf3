// Protects a box from a restored leader (core/control/fleet/restore.ts). The assignments are rewritten so
// that the box keeps its tasks of the named stacks, with their secrets, networks, ports and host names.

import type { ServiceId, TaskId } from '../base/id.ts'
import { fileReferences } from '../dispatch/files.ts'
import type { MeshChange } from '../dispatch/mesh.ts'
import { type OverlayState, overlayOf } from '../dispatch/overlay.ts'
import type { Assignments } from '../dispatch/protocol.ts'
import { applySites, packSites, type SiteState } from '../dispatch/sites.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { allFleets } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { isWanted, type Task } from '../object/task.ts'

/** What the box has now. */
export interface Holdings {
  /** The tasks that the box keeps. */
  readonly tasks: readonly Task[]
  readonly overlay: OverlayState
  readonly mesh: MeshChange
  readonly sites: SiteState
}

/** The downloads for the next release are not kept, because they come from the leader. */
export function isKept({ serviceLabels, downloadFor }: Task, stacks: readonly string[]): boolean {
  const isNamed = stacks.includes(allFleets) || stacks.includes(serviceLabels[namespaceLabel] ?? '')
  return isNamed && downloadFor === undefined && isOnEachNode(serviceLabels)
}

/** Returns the names of the fleets to which the wanted tasks belong. */
export function fleetsAmong(tasks: readonly Task[]): readonly string[] {
  const own = tasks.filter((task) => isWanted(task) && isKept(task, [allFleets]))
  return [...new Set(own.flatMap(({ serviceLabels }) => serviceLabels[namespaceLabel] ?? []))]
}

export function withKeptStacks(
  sent: Assignments,
  stacks: readonly string[],
  own: Holdings,
): Assignments {
  const taskIds = new Set<TaskId>(own.tasks.map(({ id }) => id))
  const serviceIds = new Set<ServiceId>(own.tasks.map(({ serviceId }) => serviceId))
  const fileIds = new Set(own.tasks.flatMap(({ spec }) => fileReferences(spec).map(({ id }) => id)))
  const networkIds = new Set(
    own.tasks.flatMap(({ networks }) => networks.map(({ networkId }) => networkId)),
  )
  /** Replaces the leader's entries with the box's own. Only a complete message must repeat those. */
  const merged = <Entry>(
    theirs: readonly Entry[],
    ours: readonly Entry[],
    isOwn: (entry: Entry) => boolean,
  ): readonly Entry[] => [
    ...theirs.filter((each) => !isOwn(each)),
    ...(sent.isComplete ? ours.filter(isOwn) : []),
  ]
  const { overlay, mesh } = sent
  const ownSites = [...own.sites.sites.values()].filter(({ routes }) =>
    routes.some((route) => 'serviceId' in route && serviceIds.has(route.serviceId)),
  )
  const names = new Set(ownSites.map(({ name }) => name))
  const sentSites = sent.sites
    ? [...applySites({ sites: new Map() }, sent.sites).sites.values()]
    : []
  return {
    ...sent,
    tasks: merged(sent.tasks, own.tasks, (task) => isKept(task, stacks)),
    removed: sent.removed.filter((id) => !taskIds.has(id)),
    removedFiles: sent.removedFiles.filter((id) => !fileIds.has(id)),
    overlay: {
      ...overlay,
      networks: merged(overlay.networks, overlayOf(own.overlay).networks, ({ id }) =>
        networkIds.has(id),
      ),
      removedNetworks: overlay.removedNetworks.filter((id) => !networkIds.has(id)),
    },
    mesh: {
      ...mesh,
      services: merged(mesh.services, own.mesh.services, ({ id }) => serviceIds.has(id)),
      removedServices: mesh.removedServices.filter((id) => !serviceIds.has(id)),
    },
    ...(ownSites.length > 0 && {
      sites: packSites({
        sites: merged(sentSites, ownSites, ({ name }) => names.has(name)),
        removedSites: (sent.sites?.removedSites ?? []).filter((name) => !names.has(name)),
        accountThumbprint: sent.sites?.accountThumbprint ?? own.sites.accountThumbprint,
      }),
    }),
  }
}
