// Parses and formats the service label that lists the ports that are bound to one address.
//
//   skep.ports   127.0.0.1:5432:5432/tcp,[::1]:5353-5354:53-54/udp,10.0.0.5::80/tcp/host
//                ADDRESS:[PUBLISHED]:TARGET[/PROTOCOL[/MODE]], ...
//
// These ports are never listed in the spec's EndpointSpec. A client that does not know about
// addresses can therefore lose such a port, but cannot open it by sending the spec back.

import { formatIp, isLoopback, isUnicast, parseIp } from '../base/address.ts'
import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { memoized } from '../base/maps.ts'
import type { Labels } from '../object/meta.ts'
import {
  type BoundPort,
  isAnyAddress,
  type OpenPort,
  type PortConfig,
  type ServiceSpec,
  withAddress,
} from '../object/service.ts'
import { parseShortPorts } from './short-ports.ts'

export const portsLabel = 'skep.ports'

/** Returns all ports of a spec. Throws `invalid-argument` if the label is invalid. */
export function portsOf({ endpoint, labels }: ServiceSpec): readonly PortConfig[] {
  const bound = boundPortsOf(labels)
  return bound.length === 0 ? (endpoint?.ports ?? bound) : [...(endpoint?.ports ?? []), ...bound]
}

const boundPortsOf = memoized((labels: Labels) => parseBoundPorts(labels[portsLabel] ?? ''))

/** Parses the value of the label. Throws `invalid-argument`. */
export function parseBoundPorts(value: string): readonly BoundPort[] {
  const ports: BoundPort[] = []
  for (const item of value === '' ? [] : value.split(',')) {
    const [, text = '', mode] = /^(.*?)(?:\/(host|ingress))?$/s.exec(item.trim()) ?? []
    const { ip, ports: range } = parseShortPorts(text)
    if (ip === '') {
      throw invalid(
        `"${item}" has no address: write ADDRESS:PUBLISHED:TARGET, as in 127.0.0.1:8080:80`,
      )
    }
    if (ports.length + range.length > limits.portsMax) {
      checkPortCount([
        ...ports.map(({ publishedPort, targetPort }) => publishedPort ?? targetPort),
        ...range.map(({ published, target }) => published || target),
      ])
    }
    const hostAddress = parseHostAddress(ip)
    for (const { protocol, target, published } of range) {
      if (protocol !== 'tcp' && protocol !== 'udp') {
        throw invalid(`port ${target}/${protocol} cannot be bound to an address: use tcp or udp`)
      }
      ports.push({
        protocol,
        targetPort: target,
        ...defined({ publishedPort: published || undefined }),
        publishMode: mode === 'host' ? 'bound-host' : 'bound-ingress',
        hostAddress,
      })
    }
  }
  return ports
}

/** Returns the canonical form of an address to listen on. Throws `invalid-argument`. */
export function parseHostAddress(text: string): string {
  const ip = parseIp(text.replace(/^\[(.*)\]$/, '$1'))
  if (ip === undefined) {
    throw invalid(`"${text}" is not an IP address: write an address such as 127.0.0.1 or ::1`)
  }
  const isLinkLocal = ip.version === 6 && ip.value >> 118n === 0x3fan
  if (ip.value === 0n || isLoopback(ip) || (isUnicast(ip) && !isLinkLocal)) return formatIp(ip)
  throw invalid(
    `a port cannot be bound to ${text}, which is a multicast, broadcast or link-local IPv6 address: use another address of the node`,
  )
}

/** A port as the API formats it. `HostIp` is an addition to Docker's fields. */
export interface PortFields {
  readonly Protocol?: string
  readonly TargetPort?: number
  readonly PublishedPort?: number
  readonly PublishMode?: string
  readonly HostIp?: string
}

/**
 * Splits ports into those that belong in the EndpointSpec, and those that have an address. The
 * latter are added to the service's labels.
 */
export function splitPorts<Port extends PortFields>(
  ports: readonly Port[],
  labels: Labels,
): { readonly open: readonly Port[]; readonly labels: Labels } {
  checkPortCount(ports.map(({ PublishedPort, TargetPort }) => PublishedPort || TargetPort || 0))
  const open = ports.filter(({ HostIp }) => HostIp === undefined)
  if (open.length === ports.length) return { open, labels }
  const bound = ports.filter(({ HostIp }) => HostIp !== undefined).map(formatBoundPort)
  const items = [labels[portsLabel] ?? '', ...bound.sort()].filter((item) => item !== '')
  return { open, labels: { ...labels, [portsLabel]: items.join(',') } }
}

/** Throws `invalid-argument` if a service has too many ports, and names their longest range. */
export function checkPortCount(numbers: readonly number[]): void {
  if (numbers.length <= limits.portsMax) return
  const all = new Set(numbers.filter((port) => port >= 0 && port <= limits.portMax))
  let longest = { first: 0, last: 0 }
  for (const first of all) {
    if (all.has(first - 1)) continue
    let last = first
    while (all.has(last + 1)) last += 1
    if (last - first > longest.last - longest.first) longest = { first, last }
  }
  const range = longest.last === 0 ? '' : `, including the range ${longest.first}-${longest.last}`
  const text = `the service publishes ${numbers.length} ports${range}, but the limit is ${limits.portsMax}: publish fewer ports, or use the host network instead ("network_mode: host" or --network host)`
  throw new CodedError('invalid-argument', text, { detail: { path: 'Spec.EndpointSpec.Ports' } })
}

/** Returns the spec with exactly these ports, whether they are open or bound to an address. */
export function withPorts(spec: ServiceSpec, ports: readonly PortConfig[]): ServiceSpec {
  const { [portsLabel]: _before, ...others } = spec.labels
  const fields = ports.map((port) => ({
    port,
    Protocol: port.protocol,
    TargetPort: port.targetPort,
    PublishMode: plainPort(port).publishMode,
    ...defined({ PublishedPort: port.publishedPort, HostIp: port.hostAddress }),
  }))
  const { open, labels } = splitPorts(fields, others)
  return {
    ...spec,
    labels,
    endpoint: { ...spec.endpoint, ports: open.map(({ port }) => plainPort(port)) },
  }
}

function formatBoundPort(port: PortFields): string {
  const { HostIp, PublishedPort, TargetPort = 0, Protocol, PublishMode } = port
  const mode = PublishMode?.toLowerCase() || 'ingress'
  const numbers = `${withAddress(HostIp, PublishedPort || '')}:${TargetPort}`
  return `${numbers}/${Protocol?.toLowerCase() || 'tcp'}${mode === 'ingress' ? '' : `/${mode}`}`
}

/** Returns the port without its address, and with the name that users know for its mode. */
export function plainPort({ hostAddress: _address, ...port }: PortConfig): OpenPort {
  const isHost = port.publishMode === 'host' || port.publishMode === 'bound-host'
  return { ...port, publishMode: isHost ? 'host' : 'ingress' }
}

/**
 * Returns the container ports that `from` publishes only on specific addresses, and that `to`
 * publishes on all addresses.
 */
export function openedPorts(from: ServiceSpec, to: ServiceSpec): readonly string[] {
  const targets = (spec: ServiceSpec, isOpen: boolean): ReadonlySet<string> =>
    new Set(
      portsOf(spec)
        .filter(({ hostAddress }) => isAnyAddress(hostAddress) === isOpen)
        .map(({ targetPort, protocol }) => `${targetPort}/${protocol}`),
    )
  const [bound, open] = [targets(from, false), targets(from, true)]
  return [...targets(to, true)].filter((target) => bound.has(target) && !open.has(target))
}

/** Warns if a change opens a port that was bound to an address, or binds it to a further address. */
export function openingWarnings(from: ServiceSpec, to: ServiceSpec): readonly string[] {
  const isDropped = portsOf(to).every(({ hostAddress }) => hostAddress === undefined)
  const advice = isDropped
    ? ' To restrict it, publish it with an address. Use "agent" for that, because "docker stack deploy" drops addresses.'
    : ''
  const opened = openedPorts(from, to).map(
    (port) =>
      `Port ${port} of service ${to.name} was published only on specific addresses, and is now open on all addresses.${advice}`,
  )
  const byTarget = (spec: ServiceSpec) =>
    Map.groupBy(portsOf(spec), ({ targetPort, protocol }) => `${targetPort}/${protocol}`)
  const addressesOf = (ports: readonly PortConfig[] = []) =>
    new Set(ports.map((each) => each.hostAddress))
  const before = byTarget(from)
  const moved = [...byTarget(to)].flatMap(([target, ports]) => {
    const had = addressesOf(before.get(target))
    const added = [...addressesOf(ports)].filter((each) => !isAnyAddress(each) && !had.has(each))
    if (had.size === 0 || added.length === 0 || [...had].some(isAnyAddress)) return []
    return `Port ${target} of service ${to.name} was published only on ${[...had].join(', ')}, and is now reachable on ${added.join(', ')}.`
  })
  return [...opened, ...moved]
}

function invalid(message: string): CodedError {
  return new CodedError('invalid-argument', message)
}
