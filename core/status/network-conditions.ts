// Finds the overlay networks whose subnets collide with the addresses or routes of nodes. A node that
// is down is included, because the collision may be the reason why it is down.

import { formatCidr } from '../base/address.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Network } from '../object/network.ts'
import { type Collision, findCollisions, formatCovered } from '../store/collisions.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition } from './condition.ts'
import { formatNames } from './wording.ts'

export function findNetworkConditions(view: View): readonly FoundCondition[] {
  const collisions = findCollisions(view, view.all('network'))
  // One new route can collide with every network, and is then reported as one problem.
  const causeIds = new Map<string, string>()
  return [...Map.groupBy(collisions, ({ network }) => network)]
    .sort(([a], [b]) => (a.spec.name < b.spec.name ? -1 : 1))
    .flatMap(([network, all]) => {
      const sorted = all.toSorted((a, b) => (formatCovered(a) < formatCovered(b) ? -1 : 1))
      const [first] = sorted
      if (first === undefined) return []
      const condition = conditionOf(network, first, sorted)
      const causeId = causeIds.get(formatCovered(first))
      if (causeId !== undefined) return { ...condition, causeIds: [causeId] }
      causeIds.set(formatCovered(first), condition.id)
      return condition
    })
}

function conditionOf(
  network: Network,
  first: Collision,
  all: readonly Collision[],
): FoundCondition {
  const { name, labels } = network.spec
  const subnets = [...new Set(all.map(({ subnet }) => formatCidr(subnet)))]
  const collision = `${name} uses the subnet ${formatNames(subnets)}, which collides with ${formatNames(all.map(formatCovered))}.`
  const stack = labels[namespaceLabel]
  const remedy =
    stack === undefined
      ? `Create another network, which gets a free subnet, move the services to it with "agent service update --network-add NEW --network-rm ${name} SERVICE", and remove ${name}.`
      : `Give the network a free subnet under "ipam" in the Compose file, and deploy the stack ${stack} again, which restarts its tasks.`
  return {
    id: `network:${network.id}`,
    kind: 'network',
    subject: name,
    title: `${name} collides with the network of a node`,
    message: `${collision} A node cannot both run this network and reach other machines in its subnet.`,
    asConsequence: collision,
    // The start of a collision is not stored, and it cannot be older than either side.
    sinceMs: Math.max(network.createdAtMs, first.node.createdAtMs),
    isUrgent: false,
    follows: [],
    help: formatChoices([
      remedy,
      'To keep future networks out of a range, run "agent swarm update --default-addr-pool CIDR" with an unused range.',
    ]),
  }
}
