// Host names as JSON. Every field is named here, one by one: no object of the store, which has keys, goes out whole.

import { formatTime } from '../../core/base/time.ts'
import { type CertificateStatus, certificateStatus } from '../../core/control/certificate-status.ts'
import { parseHostName } from '../../core/object/host-labels.ts'
import { nodeName } from '../../core/object/node.ts'
import type { Service } from '../../core/object/service.ts'
import { isUp } from '../../core/object/task.ts'
import { foreignTroubles } from '../../core/store/foreign-hosts.ts'
import { routePorts } from '../../core/store/host-ports.ts'
import type { Host, ServiceRoute } from '../../core/store/hosts.ts'
import type { View } from '../../core/store/view.ts'

export type HostJson = ReturnType<typeof formatHost>

/** `hasChain`: a list of a thousand names goes without. */
export function formatHost(
  view: View,
  host: Host,
  { nowMs, hasChain }: { readonly nowMs: number; readonly hasChain: boolean },
) {
  const status = certificateStatus(view, host.name, nowMs)
  const { served } = status
  return {
    Name: host.name,
    DisplayName: writtenName(host),
    Routes: host.routes
      .toSorted((a, b) => (a.route.path < b.route.path ? -1 : 1))
      .map((route) => formatRoute(view, route)),
    Certificate: { ...formatCertificate(status), Chain: hasChain ? served?.chain : undefined },
  }
}

export function isInTrouble({ Certificate, Routes }: HostJson): boolean {
  return [Certificate, ...Routes].some(({ Trouble }) => Trouble !== '')
}

/** A name in another script as it stands in a label, whosever that is; in lower case, as all names are. */
function writtenName({ name, routes }: Host): string {
  if (!name.includes('xn--')) return name
  const words = routes
    .flatMap(({ service }) => Object.values(service.spec.labels))
    .flatMap((value) => value.split(/[\s,:/`"'()]+/))
  const written = words.find((word) => /\P{ASCII}/u.test(word) && parseHostName(word) === name)
  const lowered = written?.toLowerCase().replace(/\.$/, '')
  // A final sigma in lower case is another letter, and so another name.
  return (parseHostName(lowered ?? '') === name ? lowered : written) ?? name
}

function formatRoute(view: View, { route, service }: ServiceRoute) {
  const { ports, trouble = '', mayPass = false } = routePorts(view, { route, service })
  const isUnknown = ports.length === 0 && view.tasksOfService(service.id).some(isUp)
  return {
    ...{ Path: route.path, ServiceID: service.id, ServiceName: service.spec.name, Ports: ports },
    ...{ Protocol: route.protocol, HTTP: route.http, Strip: route.isStripped, Nodes: route.nodes },
    BasicAuth: route.basicAuth !== undefined,
    ...{ Trouble: trouble, Pending: trouble === '' ? isUnknown : mayPass },
  }
}

function formatCertificate(status: CertificateStatus) {
  const { served, failure } = status
  const time = (ms: number | undefined) => (ms === undefined ? undefined : formatTime(ms))
  return {
    ...{ Status: status.summary, Trouble: status.trouble ?? '', Pending: status.isPending },
    ...{ Source: status.source, Wildcard: status.wildcard, StandIn: served?.isStandIn },
    ...{ NotBefore: time(served?.startMs), NotAfter: time(served?.endMs) },
    ...{ RenewAt: time(status.renewAtMs), Manager: status.manager, Order: status.orderUrl },
    Failure: failure && {
      ...{ Kind: failure.kind, Detail: failure.detail, Tries: failure.tries },
      ...{ LastTry: formatTime(failure.atMs), NextTry: formatTime(failure.nextTryAtMs) },
    },
  }
}

/** What is in the way, and is no single name's matter: of a node, or of a service. */
export function formatWarnings(
  view: View,
  asked: { readonly isAsked: (service: Service) => boolean; readonly hasHosts: boolean },
): readonly object[] {
  const nodes = asked.hasHosts ? view.all('node') : []
  const ofNodes = nodes.flatMap((node) =>
    (node.description?.deafPorts ?? [])
      .filter(({ port, protocol }) => protocol === 'tcp' && (port === 80 || port === 443))
      .map(({ reason }) => ({ NodeID: node.id, Hostname: nodeName(node), Message: reason })),
  )
  const ofServices = view
    .servicesWithHosts()
    .filter(asked.isAsked)
    .flatMap((service) =>
      foreignTroubles(view, service).map((Message) => ({
        ServiceID: service.id,
        ServiceName: service.spec.name,
        Message,
      })),
    )
  return [...ofNodes, ...ofServices]
}
