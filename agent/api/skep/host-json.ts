// Formats the cluster's Host objects as JSON. Fields are copied one by one, so that the private
// keys in the stored objects never reach a response.

import { decodeText } from '../../../core/base/text.ts'
import { formatTime } from '../../../core/base/time.ts'
import {
  type CertificateStatus,
  certificateStatus,
} from '../../../core/control/domains/certificate-status.ts'
import { parseHostName } from '../../../core/object/domains/host-labels.ts'
import { featuresOf } from '../../../core/object/domains/host-middleware.ts'
import { type HostRoute, isHostPort } from '../../../core/object/domains/host-route.ts'
import { nodeName } from '../../../core/object/node.ts'
import { isUp } from '../../../core/object/task.ts'
import { findOutdatedNodes } from '../../../core/status/domains/middleware-conditions.ts'
import { type NodeReports, routeProblem, withRemedy } from '../../../core/status/port-faults.ts'
import { foreignWarnings } from '../../../core/store/foreign-hosts.ts'
import { blockReason } from '../../../core/store/host-passwords.ts'
import { routePorts } from '../../../core/store/host-ports.ts'
import {
  agentOwners,
  type Host,
  type RouteOwner,
  routesOfService,
  type ServiceRoute,
} from '../../../core/store/hosts.ts'
import type { View } from '../../../core/store/view.ts'

/** `Trouble` and `StandIn` are the former names of `Problem` and `Temporary`. */
export type HostJson = ReturnType<typeof formatHost>

/**
 * Formats one Host object. For a list of hosts, callers set `hasChain` to false to omit the
 * certificate chain. A response with a thousand chains would be too large.
 */
export function formatHost(
  view: View,
  host: Host,
  {
    nowMs,
    hasChain,
    reports,
  }: { readonly nowMs: number; readonly reports: NodeReports; readonly hasChain: boolean },
) {
  const status = certificateStatus(view, host.name, nowMs)
  const { served } = status
  return {
    Name: host.name,
    DisplayName: writtenName(host),
    Routes: host.routes
      .toSorted((a, b) => (a.route.path < b.route.path ? -1 : 1))
      .map((route) => formatRoute(view, route, reports)),
    Certificate: { ...formatCertificate(status), Chain: hasChain ? served?.chain : undefined },
  }
}

export function hasProblem({ Certificate, Routes }: HostJson): boolean {
  return [Certificate, ...Routes].some(({ Trouble }) => Trouble !== '')
}

/**
 * Returns the Unicode spelling of an internationalized host name, in lower case. The spelling is
 * taken from the labels of the services that use the host name.
 */
function writtenName({ name, routes }: Host): string {
  if (!name.includes('xn--')) return name
  const words = routes
    .flatMap(({ service }) => Object.values(service.spec.labels))
    .flatMap((value) => value.split(/[\s,:/`"'()]+/))
  const written = words.find((word) => /\P{ASCII}/u.test(word) && parseHostName(word) === name)
  const lowered = written?.toLowerCase().replace(/\.$/, '')
  // Conversion to lower case can turn the Greek letter Σ into ς, the form that is used at the end
  // of a word. The result would be a different host name, so the original spelling is kept in that
  // case.
  return (parseHostName(lowered ?? '') === name ? lowered : written) ?? name
}

function formatRoute(view: View, { route, service }: ServiceRoute, reports: NodeReports) {
  const { ports, trouble: unreached, mayPass = false } = routePorts(view, { route, service })
  const blocked = blockReason(view, route)
  const trouble = blocked ?? unreached ?? portTrouble(view, { route, service }, reports) ?? ''
  const isUnknown = ports.length === 0 && view.tasksOfService(service.id).some(isUp)
  return {
    Path: route.path,
    ServiceID: service.id,
    ServiceName: service.spec.name,
    Ports: ports,
    Protocol: route.protocol,
    HTTP: route.http,
    Strip: route.isStripped,
    Nodes: route.nodes,
    BasicAuth: (route.basicAuth ?? route.authSecret) !== undefined,
    ...formatMiddleware(route),
    Problem: trouble,
    Trouble: trouble,
    Pending: trouble === '' ? isUnknown : mayPass && blocked === undefined,
  }
}

function portTrouble(
  view: View,
  { route, service }: ServiceRoute,
  reports: NodeReports,
): string | undefined {
  const [problem] = view
    .tasksOfService(service.id)
    .flatMap((task) => routeProblem(view, task, { route, reports }) ?? [])
  return problem && withRemedy(problem)
}

/** Omits the values of request headers and the URL's query, because they may hold credentials. */
function formatMiddleware(route: HostRoute) {
  const { forwardAuth } = route
  const features = featuresOf(route)
  return {
    Features: features.length === 0 ? undefined : features,
    Allow: route.allowedNetworks,
    AuthSecret: route.authSecret,
    ForwardAuth: forwardAuth && {
      URL: forwardAuth.url.replace(/\?.*/, ''),
      Headers: forwardAuth.copiedHeaders,
    },
    RequestHeaders: route.requestHeaders?.map(({ name, value }) => ({
      Name: name,
      Remove: value === '',
    })),
    ResponseHeaders: route.responseHeaders?.map(({ name, value }) => ({
      Name: name,
      Value: decodeText(Buffer.from(value, 'latin1')) ?? value,
      Remove: value === '',
    })),
    StickyCookie: route.stickyCookie?.name,
  }
}

function formatCertificate(status: CertificateStatus) {
  const { served, failure } = status
  const time = (ms: number | undefined) => (ms === undefined ? undefined : formatTime(ms))
  return {
    Status: status.summary,
    Problem: status.trouble ?? '',
    Trouble: status.trouble ?? '',
    Pending: status.isPending,
    Source: status.source,
    Wildcard: status.wildcard,
    Temporary: served?.isStandIn,
    StandIn: served?.isStandIn,
    NotBefore: time(served?.startMs),
    NotAfter: time(served?.endMs),
    RenewAt: time(status.renewAtMs),
    Manager: status.manager,
    Order: status.orderUrl,
    Failure: failure && {
      Kind: failure.kind,
      Detail: failure.detail,
      Tries: failure.tries,
      LastTry: formatTime(failure.atMs),
      NextTry: formatTime(failure.nextTryAtMs),
    },
  }
}

/**
 * Returns the warnings that are not specific to one host name. They report port conflicts and
 * outdated agents on nodes, and unsupported routing rules in Traefik or Caddy labels.
 */
export function formatWarnings(
  view: View,
  isAsked: (service: RouteOwner) => boolean,
): readonly object[] {
  const services = view.servicesWithHosts().filter(isAsked)
  const routed = [...services, ...agentOwners(view).filter(isAsked)].filter(
    (service) => routesOfService(view, service).length > 0,
  )
  const names = new Set(routed.map(({ spec }) => spec.name))
  const ofNodes = view.all('node').flatMap((node) => {
    const { deafPorts = [] } = node.description ?? {}
    const taken = deafPorts.filter((port) => isHostPort(port) && names.has(port.service))
    const reasons = new Set(taken.map(({ reason }) => reason))
    return [...reasons].map((Message) => ({ NodeID: node.id, Hostname: nodeName(node), Message }))
  })
  const ofServices = services.flatMap((service) => {
    const named = { ServiceID: service.id, ServiceName: service.spec.name }
    return foreignWarnings(view, service).map((Message) => ({ ...named, Message }))
  })
  const outdated = findOutdatedNodes(view, isAsked).map(({ nodeId, subject, message, help }) => ({
    NodeID: nodeId,
    Hostname: subject,
    Message: `This node${message.slice(subject.length)} ${help}`,
  }))
  return [...ofNodes, ...outdated, ...ofServices]
}
