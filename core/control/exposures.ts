// Finds the settings that expose a service or its data more than its user probably intends.
//
// A command warns about an exposure when its change introduces it. A lasting exposure is repeated by every
// change and by `status`, so it must have a remedy even for a user who means it. For a port, that remedy
// is to write its address, which may be 0.0.0.0.

import { isLoopback, parseIp } from '../base/address.ts'
import type { HostLabels } from '../object/cluster.ts'
import { hostRoutesOf, routeName } from '../object/domains/host-labels.ts'
import { anyHost, isPrivateName } from '../object/domains/host-name.ts'
import { type HostRoute, hasPassword, isGuarded } from '../object/domains/host-route.ts'
import { isLanNetwork } from '../object/lan.ts'
import type { NetworkSpec } from '../object/network.ts'
import type { Node } from '../object/node.ts'
import type { PortConfig, ServiceSpec } from '../object/service.ts'
import { sharedVolumesLabel } from '../object/volume/volume.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { databaseOf, databasePorts, unsavedDatabaseOf, writesDatabase } from '../spec/databases.ts'
import { isInScope, scopeOf } from '../spec/serving-nodes.ts'
import { foreignRouteFinder } from '../store/foreign-hosts.ts'
import { outsideHostsOf } from '../store/outside-addresses.ts'
import { findUnreadLabel } from '../store/unread-proxy-labels.ts'
import type { View } from '../store/view.ts'

export interface Exposure {
  readonly serviceName: string
  readonly text: string
  readonly isLasting: boolean
}

interface Subject {
  readonly spec: ServiceSpec
  readonly routes: readonly HostRoute[]
  readonly proxy: HostLabels | undefined
  readonly findNetwork: (target: string) => NetworkSpec | undefined
  readonly publicNodes: () => readonly Node[]
}

type Check = (subject: Subject) => Omit<Exposure, 'serviceName'> | undefined

/** The specs may be stored or only planned. `networks` are those that a plan will create. */
export function exposuresOf(
  view: View,
  specs: readonly ServiceSpec[],
  networks: readonly NetworkSpec[] = [],
): readonly Exposure[] {
  const foreignRoutesOf = foreignRouteFinder(view, specs)
  const proxy = view.cluster()?.hostLabels
  const planned = new Map(networks.map((each) => [each.name, each]))
  const findNetwork: Subject['findNetwork'] = (target) =>
    planned.get(target) ?? (view.get('network', target) ?? view.named('network', target))?.spec
  let nodes: readonly Node[] | undefined
  const publicNodes = (): readonly Node[] => (nodes ??= findPublicNodes(view))
  return specs.flatMap((spec) => {
    const routes = [...hostRoutesOf(spec.labels), ...foreignRoutesOf(spec)]
    return checks
      .flatMap((check) => check({ spec, routes, proxy, findNetwork, publicNodes }) ?? [])
      .map((found) => ({ ...found, serviceName: spec.name }))
  })
}

/** Returns the warnings of a change, from the exposures before and after it. */
export function exposureWarnings(
  before: readonly Exposure[],
  after: readonly Exposure[],
): readonly string[] {
  const known = new Set(before.map(({ text }) => text))
  return after.flatMap(({ text, isLasting }) => (isLasting || !known.has(text) ? text : []))
}

const bypassingPort: Check = ({ spec, routes }) => {
  const guarded = new Map(routes.filter(isGuarded).map((route) => [route.port, route]))
  const routeOf = ({ targetPort }: PortConfig): HostRoute | undefined =>
    guarded.get(targetPort) ?? guarded.get(undefined)
  // The ports without an address come first.
  const port = portsOf(spec).find(
    (each) => each.protocol === 'tcp' && routeOf(each) && !isOnLoopback(each),
  )
  const route = port && routeOf(port)
  if (port === undefined || route === undefined) return undefined
  const place = port.hostAddress === undefined ? '' : ` on ${port.hostAddress}`
  return {
    text: `Service ${spec.name} also publishes container port ${port.targetPort}${place}. Connections to that port bypass the ${guardName(route)} of ${routeName(route)}. ${portAdvice(port)}`,
    isLasting: port.hostAddress === undefined,
  }
}

const bypassingLan: Check = ({ spec, routes, findNetwork }) => {
  const route = routes.find(isGuarded)
  if (route === undefined) return undefined
  const lan = spec.task.networks.map(({ target }) => findNetwork(target)).find(isLanNetwork)
  if (lan === undefined) return undefined
  return {
    text: `Service ${spec.name} has its own LAN address on network ${lan.name}. Connections to that address bypass the ${guardName(route)} of ${routeName(route)}. Remove the service from that network, or enable the program's own login.`,
    isLasting: false,
  }
}

const plainPassword: Check = ({ spec, routes }) => {
  // A load balancer in front of the cluster may provide the encryption.
  if (spec.labels['skep.ingress.trusted-proxies']) return undefined
  const route = routes.find(
    (each) => hasPassword(each) && (each.https.type === 'off' || each.http === 'serve'),
  )
  if (route === undefined) return undefined
  const label = route.https.type === 'off' ? 'skep.host.https=off' : 'skep.host.http=serve'
  const remedy =
    route.authSecret === undefined
      ? "Limit the route to HTTPS, with Traefik's entry point websecure or a Caddy address without http://."
      : `To require HTTPS, remove the label ${label}.`
  return {
    text: `Service ${spec.name} asks for the password of ${routeName(route)} over plain HTTP, where others on the network can read it. ${remedy}`,
    isLasting: false,
  }
}

const unreadLabel: Check = ({ spec, routes, proxy }) => {
  const found = proxy && findUnreadLabel(proxy, spec)
  if (found === undefined) return undefined
  return {
    text: `Service ${spec.name}: ${found.warning}`,
    isLasting: found.isGuard && !routes.every(isGuarded),
  }
}

const privateName: Check = ({ spec, routes, publicNodes }) => {
  const route = routes.find(
    (each) => each.name !== anyHost && !isGuarded(each) && isPrivateName(each.name),
  )
  if (route === undefined) return undefined
  const isServing = (node: Node): boolean =>
    isInScope(scopeOf(spec), node) && satisfiesAll(parseConstraints(route.nodes), node)
  if (!publicNodes().some(isServing)) return undefined
  return {
    text: `Service ${spec.name} has the private name ${route.name}, but a node with a public address serves that name to any client. To restrict it, add an allow list, such as skep.host.allow=192.168.0.0/16.`,
    isLasting: false,
  }
}

const databasePort: Check = ({ spec }) => {
  const port = spec.endpoint?.ports.find(
    ({ protocol, targetPort }) => protocol === 'tcp' && databasePorts.has(targetPort),
  )
  if (port === undefined) return undefined
  return {
    text: `Service ${spec.name} publishes the ${databasePorts.get(port.targetPort)} port ${port.targetPort} on all addresses, although services on its networks need no published port. ${portAdvice(port)}`,
    isLasting: true,
  }
}

const sharedDatabase: Check = ({ spec }) => {
  if (spec.labels[sharedVolumesLabel] !== 'true' || !writesDatabase(spec)) return undefined
  const owner = spec.task.container.labels?.[sharedVolumesLabel] ? "container's " : ''
  return {
    text: `Service ${spec.name} appears to be a database, but ${sharedVolumesLabel}=true lets a second container write to its files, which can corrupt them. Remove the ${owner}label.`,
    // With this order, every update starts a second writer.
    isLasting: spec.update?.order === 'start-first',
  }
}

const unsavedDatabase: Check = ({ spec }) => {
  const database = unsavedDatabaseOf(spec)
  if (database === undefined) return undefined
  return {
    text: `Service ${spec.name} keeps its database in ${database.filesPath}, which is in no volume, so every new container starts with an EMPTY DATABASE. Dump any existing data, and mount a volume there or correct ${database.setting}.`,
    // A script may only run a client that shares the server's variables.
    isLasting: databaseOf(spec) !== undefined,
  }
}

const checks: readonly Check[] = [
  unsavedDatabase,
  bypassingPort,
  bypassingLan,
  plainPassword,
  unreadLabel,
  privateName,
  databasePort,
  sharedDatabase,
]

function portAdvice({ publishedPort, targetPort, hostAddress }: PortConfig): string {
  const advice = `Remove the port, or publish it as 127.0.0.1:${publishedPort || ''}:${targetPort}.`
  return hostAddress === undefined ? `${advice} To keep it open, use the address 0.0.0.0.` : advice
}

function guardName(route: HostRoute): string {
  if (hasPassword(route)) return 'password'
  if (route.forwardAuth !== undefined) return 'authentication server'
  return route.allowedNetworks === undefined ? 'access control' : 'allow list'
}

function isOnLoopback({ hostAddress = '' }: PortConfig): boolean {
  const ip = parseIp(hostAddress)
  return ip !== undefined && isLoopback(ip)
}

/** IPv6 does not count, because most machines behind a home router's firewall have a global address. */
function findPublicNodes(view: View): readonly Node[] {
  const outside = outsideHostsOf(view)
  return view
    .all('node')
    .filter(({ id, description }) =>
      [...(description?.network?.addresses ?? []), ...(outside.get(id) ?? [])].some(
        (host) => !host.includes(':') && !isPrivateName(host),
      ),
    )
}
