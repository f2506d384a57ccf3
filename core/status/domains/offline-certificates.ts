// Finds the nodes that serve a domain to their own site, and have been down since before its certificate was renewed.
// The state has only the current certificate, so the expiry of the node's copy is estimated from the schedule of renewals.

import { dayMs } from '../../base/time.ts'
import { certificateStatus } from '../../control/domains/certificate-status.ts'
import type { Node } from '../../object/node.ts'
import { parseConstraints, satisfiesAll } from '../../spec/constraint.ts'
import { isInScope } from '../../spec/serving-nodes.ts'
import { certificateOwnerOf } from '../../store/certificates.ts'
import { type Host, hostsOf, nodesOfHost, scopesOfHost } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition } from '../condition.ts'
import { displayName, isUnexpectedlyDown } from '../node-conditions.ts'
import { formatNames } from '../wording.ts'

/** A certificate is reported as a problem when it expires within this time. */
export const expiryWarnMs = 10 * dayMs

/** Returns one problem for all nodes. It is not listed under their outage, whose alert may be months old. */
export function findOfflineCertificates(view: View, nowMs: number): readonly FoundCondition[] {
  const down = view.all('node').filter(isUnexpectedlyDown)
  if (down.length === 0) return []
  const due = [...hostsOf(view).values()]
    .flatMap((host) => missedRenewals(view, host, down, nowMs))
    .filter(({ sinceMs }) => sinceMs <= nowMs)
  if (due.length === 0) return []
  const list = (names: readonly string[]): string => formatNames([...new Set(names)].sort())
  const [nodes, hosts] = [list(due.map(({ node }) => node)), list(due.map(({ host }) => host))]
  return [
    {
      id: 'certificate:offline-nodes',
      kind: 'certificate',
      subject: hosts,
      title: `The certificate of ${hosts} may expire on ${nodes}`,
      message: `The renewed certificate of ${hosts} has not reached ${nodes}. The earlier one may have expired or expire soon, and local clients then reject it.`,
      help: 'A node gets the new certificate as soon as it connects to a manager.',
      sinceMs: due.reduce((first, { sinceMs }) => Math.min(first, sinceMs), nowMs),
      isUrgent: false,
      follows: [],
    },
  ]
}

/** `sinceMs` is the time from which the node's copy deserves a warning. */
function missedRenewals(view: View, host: Host, down: readonly Node[], nowMs: number) {
  const scopes = scopesOfHost(view, host).filter(({ type }) => type === 'node')
  const { served, renewAtMs } = certificateStatus(view, host.name, nowMs)
  if (served === undefined || served.isStandIn) return []
  const { startMs, endMs } = served
  // A certificate from a secret has no schedule, so its predecessor may expire at any time.
  const periodMs = Math.max((renewAtMs ?? endMs) - startMs, 1)
  const graceMs = Math.max(0, endMs - startMs - periodMs - expiryWarnMs)
  const firstMs = certificateOwnerOf(view, host.name)?.createdAtMs ?? nowMs
  const allowed = parseConstraints(nodesOfHost(host))
  return down.flatMap((node) => {
    const { downAtMs = nowMs } = node.status
    const isServing = scopes.some((scope) => isInScope(scope, node)) && satisfiesAll(allowed, node)
    if (!isServing || downAtMs < firstMs || downAtMs >= startMs) return []
    const firstMissedMs = downAtMs + ((startMs - downAtMs) % periodMs)
    return { node: displayName(node), host: host.name, sinceMs: firstMissedMs + graceMs }
  })
}
