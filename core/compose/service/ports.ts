// Converts the `ports` of a service to the ports of its spec, and merges the `ports` of two files.

import { defined } from '../../base/defined.ts'
import { addressesOverlap } from '../../object/service.ts'
import type { PortFields } from '../../spec/bound-ports.ts'
import type { ComposeService, ServicePort } from '../compose-file.ts'

type NumberedPort = ServicePort & { readonly published?: number }

/** Returns the ports of a service, including those that have an address. */
export function servicePorts(
  service: ComposeService,
): readonly (PortFields & { readonly Name?: string })[] {
  const replicas = service.deploy?.replicas ?? service.scale ?? 1
  const ports = (service.ports ?? []).flatMap((port) => chooseFromRange(port, replicas))
  return withoutDuplicates(ports)
    .toSorted((one, other) => (one.published ?? 0) - (other.published ?? 0))
    .map((port) =>
      defined({
        Name: port.name || undefined,
        Protocol: port.protocol || undefined,
        TargetPort: port.target || undefined,
        PublishedPort: port.published || undefined,
        PublishMode: port.mode || undefined,
        HostIp: port.host_ip,
      }),
    )
}

/** Compose gives each replica one port of a published range, starting with the lowest port. */
function chooseFromRange(
  { published, ...port }: ServicePort,
  replicas: number,
): readonly NumberedPort[] {
  if (typeof published !== 'string') return [{ ...port, ...defined({ published }) }]
  const [first = 0, last = 0] = published.split('-').map(Number)
  const length = Math.min(Math.max(replicas, 1), last - first + 1)
  return Array.from({ length }, (_, at) => ({ ...port, published: first + at }))
}

/**
 * Removes repeated entries. Entries that differ only in their address become one entry without an
 * address if they name both 0.0.0.0 and ::.
 */
function withoutDuplicates(ports: readonly NumberedPort[]): readonly NumberedPort[] {
  const groups = Map.groupBy(ports, (port) => {
    const { published, target, protocol = 'tcp', mode = 'ingress' } = port
    return published ? `${published} ${target} ${protocol} ${mode}` : port
  })
  return [...groups.values()].flatMap((same) => {
    const byAddress = new Map(same.map((port) => [port.host_ip, port]))
    const ip4 = byAddress.get('0.0.0.0')
    if (ip4 === undefined || !byAddress.has('::') || byAddress.size > 2)
      return [...byAddress.values()]
    const { host_ip: _address, ...port } = ip4
    return [port]
  })
}

/**
 * Merges the ports of two files. A later entry replaces the earlier entries with which it could not
 * be published.
 */
export function mergePorts(
  old: readonly ServicePort[],
  later: readonly ServicePort[],
): readonly ServicePort[] {
  const byKey = new Map<string, readonly ServicePort[]>()
  for (const port of [...old, ...later]) {
    const key = `${port.published ?? `:${port.target}`}/${port.protocol ?? 'tcp'}`
    const kept = byKey.get(key)?.filter(({ host_ip }) => !addressesOverlap(host_ip, port.host_ip))
    byKey.set(key, [...(kept ?? []), port])
  }
  return [...byKey.values()].flat()
}
