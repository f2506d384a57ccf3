// Allocates the published ports of services. A requested port is checked against all other
// services, and an unspecified port is chosen from the dynamic range. An ingress port is reserved
// on the whole cluster. A host-mode port is reserved on only one node, so this file checks it only
// against ingress ports. The scheduler handles conflicts between the host-mode ports of tasks.
// Ports on different addresses do not conflict, and neither do those of disjoint node scopes.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import type { ServiceId } from '../base/id.ts'
import type { IngressScope } from '../object/ingress-scope.ts'
import {
  isHostMode,
  type PortConfig,
  portKey,
  portsConflict,
  type Service,
  type ServiceSpec,
  withAddress,
} from '../object/service.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { areDisjoint, scopeOf, sharedPortAdvice } from '../spec/serving-nodes.ts'
import type { View } from '../store/view.ts'
import { ignoresPorts } from './lan-services.ts'

/** The dynamic range of published ports, which is the same as in swarmkit's allocator. */
const dynamicPortMin = 30_000
const dynamicPortMax = 32_767

/**
 * Returns the published ports of a service. A port without a number keeps its previous number from
 * `had`, or gets the lowest free number. Throws `invalid-argument` with Swarm's message if a port is
 * in use.
 */
export function allocatePorts(
  view: View,
  options: {
    readonly serviceId: ServiceId
    readonly spec: ServiceSpec
    readonly had?: readonly PortConfig[]
  },
): readonly PortConfig[] {
  const { serviceId, spec, had = [] } = options
  const wanted = portsOf(spec)
  if (wanted.length === 0 || ignoresPorts(view, spec)) return []
  const others = view.all('service').filter((service) => service.id !== serviceId)
  const taken = new Set<number>()
  for (const { endpoint } of others) for (const port of endpoint.ports) taken.add(portKey(port))
  for (const port of wanted) if (taken.has(portKey(port))) checkFree(port, scopeOf(spec), others)
  for (const port of wanted) taken.add(portKey(port))
  // A port keeps its number when its address changes, but does not take the number of a sibling.
  const isStillWanted = (old: PortConfig): boolean =>
    wanted.some(
      ({ targetPort, protocol, hostAddress }) =>
        targetPort === old.targetPort &&
        protocol === old.protocol &&
        hostAddress === old.hostAddress,
    )
  const numbered = (port: PortConfig, choose: () => number | undefined): PortConfig => {
    if (isNumbered(port) || port.publishMode === 'host') return port
    const chosen = { ...port, ...defined({ publishedPort: choose() }) }
    taken.add(portKey(chosen))
    return chosen
  }
  const previousNumber = (port: PortConfig): number | undefined =>
    had.find(
      (each) =>
        each.targetPort === port.targetPort &&
        each.protocol === port.protocol &&
        isHostMode(each) === isHostMode(port) &&
        isNumbered(each) &&
        (each.hostAddress === port.hostAddress || !isStillWanted(each)) &&
        !taken.has(portKey(each)),
    )?.publishedPort
  // The previous numbers are restored first, so that a new port cannot take one of them.
  return wanted
    .map((port) => numbered(port, () => previousNumber(port)))
    .map((port) => numbered(port, () => lowestFree(port, taken)))
}

function isNumbered(port: PortConfig): boolean {
  return port.publishedPort !== undefined && port.publishedPort !== 0
}

function checkFree(port: PortConfig, scope: IngressScope, others: readonly Service[]): void {
  if (!isNumbered(port)) return
  for (const service of others) {
    for (const used of service.endpoint.ports) {
      if (!portsConflict(used, port) || (isHostMode(used) && isHostMode(port))) continue
      if (areDisjoint(scope, scopeOf(service.spec))) break
      const mode = isHostMode(used) ? 'a host-published' : 'an ingress'
      throw new CodedError(
        'invalid-argument',
        `port '${withAddress(used.hostAddress, used.publishedPort ?? 0)}' is already in use by service '${service.spec.name}' (${service.id}) as ${mode} port${sharedPortAdvice(scope, scopeOf(service.spec))}`,
      )
    }
  }
}

function lowestFree(port: PortConfig, taken: ReadonlySet<number>): number {
  for (let number = dynamicPortMin; number <= dynamicPortMax; number++) {
    if (!taken.has(portKey({ ...port, publishedPort: number }))) return number
  }
  throw new CodedError(
    'resource-exhausted',
    `no free ${port.protocol} port in ${dynamicPortMin}-${dynamicPortMax} for container port ${port.targetPort}; specify the published port explicitly`,
  )
}
