// The permanent address of the web UI. The proxy and the certificate controller treat it as the only
// route of a service that has no tasks. Its requests go to the agent of the manager that receives them.

import { asId } from '../../base/id.ts'
import type { Labels } from '../meta.ts'
import { hostHttpsLabel, hostLabel } from './host-labels.ts'
import { wildcardOver } from './host-name.ts'

export interface WebUi {
  /** The host name in normal form. */
  readonly domain: string
  /** A value of the label `skep.host.https` other than `off`. */
  readonly https: string
  /** When the address was enabled. Sessions of an earlier period are invalid. */
  readonly sinceMs: number
}

/** Takes the place of the IDs of a service, a task and a node. */
export const webUiId = asId<never>('00000000000000000000webui')

/** Returns the labels that a service would need for the same route. */
export function labelsOfWebUi({ domain, https }: Pick<WebUi, 'domain' | 'https'>): Labels {
  return { [hostLabel]: domain, [hostHttpsLabel]: https, 'skep.host.nodes': 'node.role==manager' }
}

/**
 * Reports whether the host name is reserved. That includes the wildcard over the domain, because its
 * certificate would let any node that serves it collect the access keys of users who log in.
 */
export function isReservedByWebUi(webUi: Pick<WebUi, 'domain'> | undefined, name: string): boolean {
  return webUi !== undefined && (name === webUi.domain || name === wildcardOver(webUi.domain))
}

export function urlOfWebUi({ domain }: Pick<WebUi, 'domain'>): string {
  return `https://${domain.includes(':') ? `[${domain}]` : domain}/`
}
