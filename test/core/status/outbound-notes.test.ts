// Tests the note about tasks that have no route out of an IPv6-only node.

import t from 'tap'
import { asId, type NetworkId } from '../../../core/base/id.ts'
import { networkOfLabel } from '../../../core/object/host-access.ts'
import { ip6OnlyFinding } from '../../../core/object/ip6-only.ts'
import type { Network } from '../../../core/object/network.ts'
import { outboundNotes } from '../../../core/status/outbound-notes.ts'
import { downFor, service, task, viewOf, worker } from './objects.ts'

const says = { findings: [ip6OnlyFinding] }
const networks = Object.entries({
  four: {},
  six: { ipv6: true },
  closed: { internal: true },
  closedSix: { internal: true, ipv6: true },
}).map(
  ([name, spec]) =>
    ({ kind: 'network', id: name, spec: { name, ...spec }, ipam: [] }) as unknown as Network,
)

function notesFor(targets: readonly string[], node = worker('n1', { says }), more = {}) {
  const web = service('web', { networks: targets.map((target) => ({ target, aliases: [] })) })
  const attached = targets
    .filter((target) => networks.some(({ id }) => id === target))
    .map((target) => ({ networkId: asId<NetworkId>(target), addresses: [], aliases: [] }))
  const running = task(web, {}, { nodeId: node.id, networks: attached, ...more })
  return outboundNotes(viewOf([node, web, running, ...networks]))
}

t.test('a task whose only way out is IPv4 is noted with the remedy', async (t) => {
  for (const targets of [[], ['bridge'], ['four'], ['four', 'closedSix']]) {
    t.match(
      notesFor(targets),
      [/^The tasks of web on n1 cannot connect .* --ipv6 NAME/s],
      `${targets}`,
    )
  }
})

t.test('a task that has a route, or is not meant to have one, is not noted', async (t) => {
  for (const targets of [['six'], ['four', 'six'], ['closed'], ['host'], ['none']]) {
    t.same(notesFor(targets), [], `${targets}`)
  }
  t.same(notesFor([], worker('n1')), [], 'a node with IPv4 or without any default route')
  t.same(notesFor([], worker('n1', { says, ...downFor(5) })), [])
  t.same(notesFor([], undefined, { serviceLabels: { [networkOfLabel]: 'vpn' } }), [])
  t.same(notesFor([], undefined, { desiredState: 'shutdown' }), [])
})
