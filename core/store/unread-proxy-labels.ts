// Finds Traefik's or Caddy's labels that are on a container, as is usual in a file for Docker Compose.
// Skep serves routes only from the labels of the service itself.

import type { HostLabels } from '../object/cluster.ts'
import { foreignGuard, hasHostLabel } from '../object/domains/host-labels.ts'
import type { ServiceSpec } from '../object/service.ts'
import { isCaddyLabel } from '../proxy-labels/caddy-labels.ts'
import { shown } from '../proxy-labels/claim.ts'
import { isTraefikLabel, sortTraefikLabels } from '../proxy-labels/traefik-labels.ts'

export interface UnreadLabel {
  readonly warning: string
  /** True if the label may control who can reach the service. Such a label takes precedence. */
  readonly isGuard: boolean
}

export function findUnreadLabel(proxy: HostLabels, spec: ServiceSpec): UnreadLabel | undefined {
  const labels = spec.task.container.labels ?? {}
  const isOfProxy = proxy === 'caddy' ? isCaddyLabel : isTraefikLabel
  const unread = Object.keys(labels).filter((key) => isOfProxy(key) && !spec.labels[key])
  const guard = unread.find((label) => foreignGuard.test(label))
  const isUnwanted =
    hasHostLabel(spec.labels) || (proxy === 'traefik' && sortTraefikLabels(labels) === undefined)
  const label = guard ?? (isUnwanted ? undefined : unread[0])
  if (label === undefined) return undefined
  const danger = guard === undefined ? '' : ', so the service may be served without access control'
  return {
    warning: `Skep ignores the container's label ${shown(label)}${danger}. Set all ${proxy} labels on the service (--label, or deploy.labels in a Compose file).`,
    isGuard: guard !== undefined,
  }
}
