// Follows the host names, ports, addresses and data that pass from one service of a stack to another.
// The old service releases them before the new one gets them, and their protections pass with them.

import { equal } from '../base/equal.ts'
import { indexBy, memoized, setOf } from '../base/maps.ts'
import { formatRoute, hostLabel, hostRoutesOf, isHostLabel } from '../object/domains/host-labels.ts'
import type { HostRoute } from '../object/domains/host-route.ts'
import { addressLabel, fixedAddressesOf } from '../object/fixed-address.ts'
import type { Mount, PortConfig, ServiceSpec } from '../object/service.ts'
import { isReplicaMount, keepsImageVolumes, slotSuffix } from '../object/volume/replica-volumes.ts'
import { backupScheduleLabel } from '../object/volume/storage-labels.ts'
import { describeVolume, isNodeVolume, isPinned } from '../object/volume/volume.ts'
import { portsOf, withPorts } from '../spec/bound-ports.ts'
import {
  allProtections,
  effectiveLabels,
  type Protection,
  protectionLabels,
  protectionWarnings,
} from '../spec/protections.ts'
import { writtenData } from '../spec/writers.ts'
import type { StackState } from './state.ts'
import type { ReleaseStep, ServiceStep } from './steps.ts'

const comparedOwnersMax = 8

type Wanted = ReadonlyMap<string, ServiceSpec>

const hostOf = (route: HostRoute): string => `host ${formatRoute(route)}`
const portOf = ({ publishedPort, protocol }: PortConfig): string =>
  `port ${publishedPort}/${protocol}`

const claims = {
  hosts: ({ labels }: ServiceSpec) => hostRoutesOf(labels).map(hostOf),
  ports: (spec: ServiceSpec) =>
    portsOf(spec)
      .filter((each) => each.publishedPort)
      .map(portOf),
  addresses: ({ labels }: ServiceSpec) => fixedAddressesOf(labels).map((each) => `address ${each}`),
  data: ({ task }: ServiceSpec) => writtenData(task).map(describeVolume),
}

const protectedClaims = {
  access: claims.hosts,
  backups: claims.data,
  copies: claims.data,
  ports: claims.ports,
  scope: (spec: ServiceSpec) => [...claims.hosts(spec), ...claims.ports(spec)],
} satisfies Record<Protection, unknown>

/** Returns the claims that `spec` has and `other` lacks. */
function claimsBeyond(spec: ServiceSpec, other: ServiceSpec | undefined): readonly string[] {
  if (other === undefined || allClaims(spec).length === 0) return allClaims(spec)
  const shared = new Set(allClaims(other))
  return allClaims(spec).filter((claim) => !shared.has(claim))
}

const allClaims = memoized((spec: ServiceSpec): readonly string[] =>
  Object.values(claims).flatMap((list) => list(spec)),
)

/**
 * Returns a function that lists, for each kind of protection, the running services whose protection a
 * wanted service continues: its own earlier version, and those from which it takes something over.
 */
export function predecessorsIn(
  { services }: StackState,
  wanted: Wanted,
  undone: readonly ServiceSpec[] = [],
): (spec: ServiceSpec) => readonly (readonly [Protection, ServiceSpec])[] {
  const released = [
    ...undone.map((spec) => [spec, services.get(spec.name)?.spec] as const),
    ...[...services.values()].map(({ spec }) => [spec, wanted.get(spec.name)] as const),
  ]
  const formerOwners = new Map(
    [...indexBy(released, ([spec, next]) => claimsBeyond(spec, next))].map(([claim, pairs]) => [
      claim,
      representatives(pairs.map(([spec]) => spec)),
    ]),
  )
  return (spec) => {
    const own = services.get(spec.name)?.spec
    return allProtections.flatMap((kind) => {
      const claimed = formerOwners.size === 0 ? [] : protectedClaims[kind](spec)
      const others = claimed.flatMap((claim) => formerOwners.get(claim) ?? [])
      return [...new Set([own, ...others])].flatMap((each) => (each ? [[kind, each] as const] : []))
    })
  }
}

/**
 * Each heir of a shared volume is compared with its former owners. If there are many, one owner for each
 * protection label stands for the others, so that no protection is lost and the work stays linear.
 */
function representatives(owners: readonly ServiceSpec[]): readonly ServiceSpec[] {
  if (owners.length <= comparedOwnersMax) return owners
  const ownerOf = (label: string) => owners.find((spec) => effectiveLabels(spec)[label]) ?? []
  return [...new Set(protectionLabels.flatMap(ownerOf))]
}

/** Names the protections that end when a service takes over from services that were just removed. */
export function lostProtections(
  removed: readonly ServiceSpec[],
  spec: ServiceSpec,
): readonly string[] {
  return allProtections.flatMap((kind) => {
    const claimed = protectedClaims[kind](spec)
    return removed
      .filter((old) => protectedClaims[kind](old).some((claim) => setOf(claimed).has(claim)))
      .flatMap((old) => protectionWarnings(old, spec, [kind]))
  })
}

export function planReleases(steps: readonly ServiceStep[]): readonly ReleaseStep[] {
  const changed = steps.filter(({ action }) => action !== 'keep')
  const heirs = new Map(
    changed.flatMap(({ wanted: { spec }, before }) =>
      claimsBeyond(spec, before?.spec).map((claim) => [claim, spec] as const),
    ),
  )
  return changed.flatMap(({ wanted, before: service }): readonly ReleaseStep[] => {
    if (service === undefined) return []
    const moving = claimsBeyond(service.spec, wanted.spec).filter((claim) => heirs.has(claim))
    if (moving.length === 0) return []
    const moves = moving.map(
      (claim) => `${claim} from service ${service.spec.name} to ${heirs.get(claim)?.name}`,
    )
    const isStopping = claims.data(service.spec).some((claim) => setOf(moving).has(claim))
    return [{ type: 'release', service, spec: without(service.stored, moving), isStopping, moves }]
  })
}

function without(spec: ServiceSpec, moving: readonly string[]): ServiceSpec {
  const isMoving = (claim: string): boolean => setOf(moving).has(claim)
  const hosts = (spec.labels[hostLabel] ?? '').split(',').filter(
    (item) =>
      !hostRoutesOf({ [hostLabel]: item })
        .map(hostOf)
        .some(isMoving),
  )
  const labels = Object.entries(spec.labels)
    .filter(([label]) => hosts.length > 0 || !isHostLabel(label))
    .filter(([label]) => label !== addressLabel || !claims.addresses(spec).some(isMoving))
    .map(([label, value]) => [label, label === hostLabel ? hosts.join(',') : value])
  const ports = portsOf(spec).filter((port) => !isMoving(portOf(port)))
  return withPorts({ ...spec, labels: Object.fromEntries(labels) }, ports)
}

/** Warns about data that the stack stops using, and about volume options that cannot take effect. */
export function dataWarnings({ services }: StackState, wanted: Wanted): readonly string[] {
  const mountsOf = ({ task }: ServiceSpec): readonly Mount[] => task.container.mounts ?? []
  const mounts = new Map([...wanted.values()].flatMap(mountsOf).map((each) => [each.source, each]))
  const optionsOf = ({ volume }: Mount): unknown => [
    volume?.driver?.name || 'local',
    volume?.driver?.options ?? {},
  ]
  return [...services.values()].flatMap(({ stored }) =>
    mountsOf(stored).flatMap((mount) => {
      const { name, labels } = stored
      const { source = '', readOnly } = mount
      const [next, heir] = [mounts.get(source), wanted.get(name)]
      if (next !== undefined) {
        if (source === '' || equal(optionsOf(mount), optionsOf(next))) return []
        return `Volume ${source} keeps its driver and options on every node where it exists. To use the new ones, give the volume another name.`
      }
      if (readOnly || !(isNodeVolume(mount) || isPinned(mount, labels))) return []
      if (heir !== undefined && keepsImageVolumes(heir) && isReplicaMount(name, mount)) return []
      const backups = labels[backupScheduleLabel] ? ', but is no longer backed up' : ''
      return `The stack no longer uses ${describeVolume(source.replace(slotSuffix, '.*'))}, which service ${name} wrote to. The data stays on its node${backups}.`
    }),
  )
}
