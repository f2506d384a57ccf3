// Reports which conditions of the seventh guarantee a fleet does not meet, and the services that trust keeps from
// every node.

import { isOfFleet } from '../control/fleet/records.ts'
import { trustedNodesLabel } from '../object/cluster.ts'
import type { IngressScope } from '../object/ingress-scope.ts'
import { type Node, nodeName } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import { backupPolicyOf } from '../object/volume/storage-labels.ts'
import { parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { constraintsOf } from '../spec/project-home.ts'
import { isInScope } from '../spec/serving-nodes.ts'
import {
  isDistrusted,
  mayAttach,
  mayRunOn,
  selectAdvice,
  usesNetwork,
} from '../spec/trusted-nodes.ts'
import { checkTarget } from '../store/backup-targets.ts'
import { hostsOf, nodesOfHost, scopesOfHost } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import { formatNames } from './wording.ts'

const suggested = 'node.role==manager'

export function fleetTrustNotes(view: View): readonly string[] {
  const setting = view.cluster()?.spec.labels[trustedNodesLabel] || undefined
  const fleets = view.all('service').filter(({ spec }) => isOfFleet(spec))
  if (setting === 'all' || fleets.length === 0) return []
  const nodes = view.all('node')
  const isBox = (node: Node): boolean =>
    node.spec.role === 'worker' && fleets.some(({ spec }) => mayRunOn(spec, node))
  // The boxes of a fleet are alike, so one stands for all.
  const box = nodes.find(isBox)
  const idle = fleets.filter(({ spec }) =>
    nodes.some((node) => isDistrusted(constraintsOf(spec), node)),
  )
  const hasCloud = (): boolean => nodes.some((node) => node.spec.role === 'worker' && !isBox(node))
  return [
    ...(idle.length === 0
      ? []
      : [
          `--trusted-nodes keeps ${formatNames(idle.map(({ spec }) => spec.name))} from nodes that match its constraints. To use such a node, ${selectAdvice}.`,
        ]),
    ...(box === undefined || setting !== undefined ? [] : centralNotes(view, box, hasCloud)),
    ...(box === undefined ? [] : targetNotes(view, fleets, isBox)),
  ]
}

function targetNotes(
  view: View,
  fleets: readonly Service[],
  isBox: (node: Node) => boolean,
): readonly string[] {
  const policies = fleets
    .map(({ spec }) => backupPolicyOf(spec.labels))
    .filter(({ schedule }) => schedule)
  return [...new Set(policies.map(({ targetName }) => targetName))].flatMap((name) => {
    const target = checkTarget(view, name)
    if (target.type === 'unusable') return []
    const server = view.get('node', target.nodeId ?? '')
    if (server === undefined ? target.location.type === 'directory' : !isBox(server)) return []
    const who = server === undefined ? 'Every box' : `The box ${nodeName(server)}`
    return `${who} can read and delete all backups at the target ${name}. To prevent that, name a manager in its SKEP_NODE, and change its credentials (see docs/backup-targets.md).`
  })
}

function centralNotes(view: View, box: Node, hasCloud: () => boolean): readonly string[] {
  const services = view.all('service')
  const central = services.filter(({ spec }) => !isOfFleet(spec))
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
    `The boxes of your fleet ${parts.join(' and ')}, so a stolen box would expose central services. To prevent that, ${hasCloud() ? 'give the workers in the cloud a label, and run "agent swarm update --trusted-nodes node.labels.NAME==VALUE"' : `run "agent swarm update --trusted-nodes ${suggested}"`}. The value "all" hides this note.`,
  ]
}
