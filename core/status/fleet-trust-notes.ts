// Suggests `--trusted-nodes` while the boxes of a fleet can reach what belongs to central services.

import { isOfFleet } from '../control/fleet/records.ts'
import { trustedNodesLabel } from '../object/cluster.ts'
import type { IngressScope } from '../object/ingress-scope.ts'
import { parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { isInScope } from '../spec/serving-nodes.ts'
import { mayAttach, mayRunOn, usesNetwork } from '../spec/trusted-nodes.ts'
import { hostsOf, nodesOfHost, scopesOfHost } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import { formatNames } from './wording.ts'

const suggested = 'node.role==manager'

export function fleetTrustNotes(view: View): readonly string[] {
  const labels = view.cluster()?.spec.labels
  if (labels === undefined || labels[trustedNodesLabel]) return []
  const services = view.all('service')
  const fleets = services.filter(({ spec }) => isOfFleet(spec))
  const central = services.filter(({ spec }) => !isOfFleet(spec))
  // The boxes of a fleet are alike, so one stands for all.
  const box = (fleets.length > 0 ? view.all('node') : []).find(
    (node) => node.spec.role === 'worker' && fleets.some(({ spec }) => mayRunOn(spec, node)),
  )
  if (box === undefined) return []
  const untrusted = { ...box, trustedNodes: suggested }
  const isCentral = (scopes: readonly IngressScope[]): boolean =>
    scopes.some((scope) => scope.type === 'cluster' && !isInScope(scope, untrusted))
  const domains = [...hostsOf(view).values()]
    .filter((host) => host.https.type !== 'off' && isCentral(scopesOfHost(view, host)))
    .filter((host) => satisfiesAll(parseConstraints(nodesOfHost(host)), box))
    .map(({ name }) => name)
  const networks = view
    .all('network')
    .filter(({ id, spec }) => spec.attachable && central.some((each) => usesNetwork(each.spec, id)))
    .filter(({ id }) => !mayAttach(services, untrusted, id))
    .map(({ spec }) => spec.name)
  const parts = [
    ...(domains.length > 0 ? [`hold the private keys of ${formatNames(domains.sort())}`] : []),
    ...(networks.length > 0 ? [`can enter the network ${formatNames(networks.sort())}`] : []),
  ]
  if (parts.length === 0) return []
  return [
    `The boxes of your fleet ${parts.join(' and ')}, so a stolen box would expose central services. To prevent that, run "agent swarm update --trusted-nodes ${suggested}". The value "all" hides this note.`,
  ]
}
