// The domain at which workers reach the managers (`--node-domain`). Like the web UI (web-ui.ts), it is the route
// of a service without tasks, so certificates and the proxy need no special case.

import { parseIp } from '../../base/address.ts'
import { asId } from '../../base/id.ts'
import type { Labels } from '../meta.ts'
import { hostLabel, parseHostName } from './host-labels.ts'

/** The cluster label with the domain, or `off`. */
export const nodeDomainLabel = 'skep.node-domain'
/** Takes the place of the IDs of a service and a task. */
export const nodeDomainId = asId<never>('00000000000000000000nodes')
/** The route has a path, so that the web UI or a service can use the same domain. */
export const nodeDomainPath = '/_skep/nodes'

export function nodeDomainOf(spec: { readonly labels: Labels } | undefined): string | undefined {
  const text = spec?.labels[nodeDomainLabel] ?? 'off'
  return text === 'off' ? undefined : parseHostName(text)
}

/** Reports whether a node could reach this host through HTTPS. The proxy recognizes only names. */
export function isNodeDomain(host: string): boolean {
  return parseIp(host) === undefined && /^[^*]+\.[^*]+$/.test(parseHostName(host) ?? '')
}

export function nodeDomainFault(text: string): string | undefined {
  return text === 'off' || isNodeDomain(text)
    ? undefined
    : 'must be "off", or one DNS name without a scheme, port, path or wildcard, such as fleet.example.com'
}

export function labelsOfNodeDomain(domain: string): Labels {
  return { [hostLabel]: domain + nodeDomainPath, 'skep.host.nodes': 'node.role==manager' }
}
