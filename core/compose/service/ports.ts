// Converts the `ports` of a service to the ports of its spec, and merges the `ports` of two files.

import { defined } from '../../base/defined.ts'
import { CodedError } from '../../base/error.ts'
import { addressesOverlap } from '../../object/service.ts'
import type { PortFields } from '../../spec/bound-ports.ts'
import { parseShortPorts } from '../../spec/short-ports.ts'
import type { ComposeService, ServicePort } from '../compose-file.ts'
import { isMapping } from '../reader.ts'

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

/**
 * Rewrites short entries such as "9000-9010:80" in the long form, in which a range is a choice of
 * ports. Call this on a document that follows Compose's rules. `docker stack` publishes every port
 * of such a range.
 */
export function withPortChoices(document: unknown): unknown {
  if (!isMapping(document) || !isMapping(document['services'])) return document
  const services = Object.entries(document['services']).map(([name, service]) =>
    isMapping(service) && Array.isArray(service['ports'])
      ? [name, { ...service, ports: service['ports'].map(asChoice) }]
      : [name, service],
  )
  return { ...document, services: Object.fromEntries(services) }
}

function asChoice(entry: unknown): unknown {
  if (typeof entry !== 'string') return entry
  try {
    const { ip, ports } = parseShortPorts(entry)
    const [first, last] = [ports[0], ports.at(-1)]
    if (first === undefined || first === last || first.target !== last?.target) return entry
    const { target, protocol } = first
    const published = `${first.published}-${last.published}`
    return { mode: 'ingress', host_ip: ip, target, published, protocol }
  } catch (error) {
    // The reader reports the invalid entry.
    if (error instanceof CodedError) return entry
    throw error
  }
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
