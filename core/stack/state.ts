// Describes what a plan needs to know about a running stack. A manager reads it from its store. A
// client of an older leader reads it from the Docker API (agent/cli/stacks/older-leader.ts).

import { defined } from '../base/defined.ts'
import type { NetworkId, ServiceId } from '../base/id.ts'
import { lookUp } from '../base/look-up.ts'
import { isSlotAbsent } from '../control/absence.ts'
import { isActive, slotsOf } from '../control/slots.ts'
import { visiblePools } from '../object/lan.ts'
import type { Annotations } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { IpamConfig, NetworkSpec } from '../object/network.ts'
import { isOneOff } from '../object/one-off.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { belongsTo } from '../object/stack.ts'
import type { RevisionFile, RevisionService } from '../object/stack-revision.ts'
import { isLongDelayed } from '../schedule/restart-policy.ts'
import { writtenSpec } from '../spec/same-service.ts'
import { withoutStop } from '../spec/stopped.ts'
import { allManagersSupport } from '../store/level.ts'
import { contentOf, historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import type { Voting } from '../store/voters.ts'

export interface RunningService extends RevisionService {
  readonly id: ServiceId
  /** The spec as the cluster stores it. `spec` is its written form, as if it were not stopped. */
  readonly stored: ServiceSpec
  readonly updateState?: string
  /** True if a node has fallen back to an older version. */
  readonly hasFallbacks?: true
  /** True if only the nodes of a pilot get the spec. */
  readonly hasPilot?: true
  /** Present if all replicas have ended, and are not restarted or only after a long delay. */
  readonly ending?: 'complete' | 'failed'
}

export interface RunningNetwork {
  readonly id: NetworkId
  readonly spec: NetworkSpec
  /** The allocated subnets. */
  readonly ipam: readonly IpamConfig[]
  /** The reason why the network cannot be replaced. */
  readonly obstacle?: string
}

export interface StackState extends Voting {
  readonly stack: string
  /** The stack's services by name. */
  readonly services: ReadonlyMap<string, RunningService>
  readonly networks: readonly RunningNetwork[]
  /** The secrets and configs, from the least to the most recently written. */
  readonly files: readonly RevisionFile[]
  /** The IDs of the secrets and configs of the good revisions. */
  readonly provenFileIds?: ReadonlySet<string>
  /** The services outside the stack. */
  readonly others: readonly ServiceSpec[]
  /** True for the role `deploy`, which does not reach objects without the stack's prefix. */
  readonly isConfined: boolean
  /** True if all managers have the capability `compose-lifecycle`. */
  readonly hasComposeLifecycle?: boolean
}

export function stackStateOf(view: View, stack: string, isConfined: boolean): StackState {
  const isOwn = ({ spec }: { readonly spec: Annotations }): boolean =>
    isConfined ? belongsTo(spec, stack) : spec.labels[namespaceLabel] === stack
  const services = view.all('service')
  const isMember = (each: Service): boolean => isOwn(each) && !isOneOff(each.spec.labels)
  const others = services.filter((each) => !isMember(each)).map(({ spec }) => spec)
  const shared = new Set([
    ...others.flatMap(({ task }) => task.networks.map(({ target }) => target)),
    ...view.all('attachment').map(({ networkId }) => networkId),
  ])
  const obstacle = 'a container or a service outside the stack uses it'
  const own = services.filter(isMember).sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1))
  const good = historyOf(view, stack)?.revisions.filter(({ verdict }) => verdict === 'good') ?? []
  return {
    stack,
    services: new Map(own.map((each) => [each.spec.name, runningService(view, each)])),
    networks: view
      .all('network')
      .filter(isOwn)
      .map((network) => ({
        id: network.id,
        spec: network.spec,
        ipam: visiblePools(network),
        ...(shared.has(network.id) && { obstacle }),
      })),
    files: [...view.all('secret'), ...view.all('config')]
      .sort((a, b) => a.version - b.version)
      .map(({ kind, id, spec: { name, labels } }) => ({ kind, id, name, labels })),
    provenFileIds: new Set(good.flatMap((each) => contentOf(view, each).files.map(({ id }) => id))),
    others: isConfined ? [] : others,
    isConfined,
    hasComposeLifecycle: allManagersSupport(view, 'compose-lifecycle'),
  }
}

export function runningService(view: View, service: Service): RunningService {
  const { id, spec, updateStatus, imageIds, registryAuth } = service
  return {
    id,
    stored: spec,
    spec: writtenOnce(view, spec),
    ...(service.pilot && { hasPilot: true }),
    ...(service.fallbacks && { hasFallbacks: true }),
    ...defined({
      imageId: lookUp(imageIds, spec.task.container.image),
      registryAuth,
      updateState: updateStatus?.state,
      ending: endingOf(view, service),
    }),
  }
}

/** Each batch of a rollout plans the whole stack again, and other caches are keyed by these specs. */
const writtenSpecs = new WeakMap<ServiceSpec, ServiceSpec>()

function writtenOnce(view: View, spec: ServiceSpec): ServiceSpec {
  const nameOf = (id: string): string | undefined => view.get('network', id)?.spec.name
  const known = writtenSpecs.get(spec)
  const isCurrent = spec.task.networks.every(
    ({ target }, at) => known?.task.networks[at]?.target === (nameOf(target) ?? target),
  )
  const written = known !== undefined && isCurrent ? known : writtenSpec(withoutStop(spec), nameOf)
  writtenSpecs.set(spec, written)
  return written
}

function endingOf(view: View, { id, spec }: Service): RunningService['ending'] {
  const isPerNode = spec.mode.type === 'global'
  const all = spec.mode.type === 'replicated' || isPerNode ? view.tasksOfService(id) : []
  // A node that is absent, drained or no longer matches says nothing about the program.
  const tasks = isPerNode
    ? slotsOf(all).flatMap((slot) =>
        isSlotAbsent(view, slot) || slot.tasks.at(-1)?.status.state === 'shutdown'
          ? []
          : slot.tasks,
      )
    : all
  if (tasks.some((task) => isActive(task) && !isLongDelayed(task))) return undefined
  const states = slotsOf(tasks).map((slot) => slot.tasks.at(-1)?.status.state)
  if (states.length === 0) return undefined
  return states.every((state) => state === 'complete') ? 'complete' : 'failed'
}
