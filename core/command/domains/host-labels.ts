// Implements the setting that makes Skep read Traefik or Caddy labels. The setting cannot be
// combined with a service that publishes port 80 or 443, such as Traefik or Caddy itself. Skep's
// own routes take precedence on those ports. Requests would therefore bypass Traefik or Caddy, and
// any of their configuration that is not in labels would have no effect.

import { CodedError } from '../../base/error.ts'
import type { Cluster, HostLabels } from '../../object/cluster.ts'
import type { ServiceSpec } from '../../object/service.ts'
import { portsOf } from '../../spec/bound-ports.ts'
import { changeAdvice } from '../../spec/service-advice.ts'
import type { Draft } from '../../store/draft.ts'
import { webPortOf } from '../../store/foreign-hosts.ts'
import { requireCapability } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import type { Command, CommandAnswer } from '../command.ts'

/** Validates the value of the setting. Throws `invalid-argument` if it is unknown. */
export function readHostLabels(value: unknown): HostLabels | 'none' {
  if (value === 'traefik' || value === 'caddy' || value === 'none') return value
  const text = `host labels must be traefik, caddy or none, not ${JSON.stringify(value)?.slice(0, 80)}`
  throw new CodedError('invalid-argument', text)
}

/**
 * Sets whether the cluster reads Traefik or Caddy labels. Throws `failed-precondition` if a service
 * publishes port 80 or 443, or if a manager is too old to support host names.
 */
export function setHostLabels(
  draft: Draft,
  command: Extract<Command, { type: 'host-labels.set' }>,
): CommandAnswer {
  const proxy = readHostLabels(command.proxy)
  if (proxy !== 'none') {
    const obstacle = hostLabelsObstacle(draft)
    if (obstacle !== undefined) throw new CodedError('failed-precondition', obstacle)
    requireCapability(draft, 'domains')
  }
  const cluster = draft.cluster()
  if (cluster === undefined) throw new CodedError('not-found', 'cluster not found')
  const { hostLabels = 'none', ...rest } = cluster
  if (proxy !== hostLabels)
    draft.put<Cluster>(proxy === 'none' ? rest : { ...rest, hostLabels: proxy })
  return { id: cluster.id, warnings: [] }
}

/**
 * Throws `failed-precondition` if the spec publishes port 80 or 443 while Traefik or Caddy labels are
 * enabled.
 */
export function checkWebPorts(view: View, spec: ServiceSpec): void {
  const port = webPortOf(portsOf(spec))
  const proxy = port === undefined ? undefined : view.cluster()?.hostLabels
  if (proxy === undefined) return
  const text = `service ${spec.name} cannot publish port ${port} while the cluster itself serves ${proxy} labels on that port: remove the port, or first run "agent swarm update --host-labels none"`
  throw new CodedError('failed-precondition', text)
}

/**
 * Returns the reason why the cluster cannot start to read Traefik or Caddy labels now, or undefined
 * if it can. While a reverse proxy is still running, routes from these labels would let requests
 * bypass that proxy and its access control.
 */
export function hostLabelsObstacle(view: View): string | undefined {
  for (const { spec, endpoint } of view.all('service')) {
    const port = webPortOf(endpoint.ports)
    if (port === undefined) continue
    const targets = endpoint.ports.filter((each) => webPortOf([each]) !== undefined)
    const flags = targets.map(({ targetPort }) => `--publish-rm ${targetPort}`).join(' ')
    const advice = changeAdvice(spec, { flags, edit: 'remove its ports 80 and 443' })
    return `service ${spec.name} publishes port ${port}, and requests would bypass it and any passwords that it requires: remove the service, or ${advice}`
  }
  return undefined
}
