// Rules of the firewall (nftables) for containers of this node: masquerading, published ports, and what keeps
// networks apart. All are in one table for each family, which is made anew whenever a network comes or goes;
// published ports are elements of a map in it, and bridges of sets: a packet passes as many rules among a hundred
// networks as among two, but for the first of a connection.

import type { NftExpression } from '../../../net/linux/nft-expression.ts'
import {
  destinationIp,
  destinationWasChanged,
  inputInterfaceIn,
  loadAddress,
  loadPort,
  localDestination,
  notOutputInterface,
  outputInterface,
  outputInterfaceIn,
  sourceIp,
  verdict,
} from '../../../net/linux/nft-match.ts'
import {
  countRules,
  filledSet,
  type NftOperation,
  type NftSet,
  type NftTable,
  runNft,
} from '../../../net/linux/nftables.ts'
import type { ForwardedPort } from './host-ports.ts'
import { type RuntimeNetwork, subnetsOf } from './network.ts'

const where = { family: 'ip', table: 'skep-runtime' } as const
/** What keeps networks apart, in both versions of IP. */
const both = { family: 'inet', table: 'skep-runtime' } as const
const ports: NftSet = {
  ...where,
  set: 'ports',
  key: ['protocol', 'port'],
  data: ['ipv4', 'port'],
}
/** The same of ports on one address of this host. */
const addressPorts: NftSet = {
  ...where,
  set: 'address-ports',
  key: ['ipv4', 'protocol', 'port'],
  data: ['ipv4', 'port'],
}

/**
 * Makes all rules anew: for these networks, with these ports. One step, so no packet falls between. Returns how
 * many there are.
 */
export function writeRules(
  networks: readonly RuntimeNetwork[],
  published: readonly ForwardedPort[],
): number {
  const nat = (hook: 'prerouting' | 'output' | 'postrouting', priority: number): NftOperation => ({
    ...{ type: 'add-chain', ...where, chain: hook },
    base: { type: 'nat', hook, priority },
  })
  const filter = { type: 'filter' } as const
  const rule: AddRule = (chain, ...expressions) => ({
    ...{ type: 'add-rule', ...(chain === 'apart' ? both : where), chain, expressions },
  })
  runNft([
    ...anew(where),
    ...anew(both),
    { type: 'add-set', ...ports },
    { type: 'add-set', ...addressPorts },
    ...[nat('prerouting', -100), nat('output', -100), nat('postrouting', 100)],
    {
      ...{ type: 'add-chain', ...where, chain: 'guard' },
      base: { ...filter, hook: 'prerouting', priority: -300 },
    },
    {
      ...{ type: 'add-chain', ...both, chain: 'apart' },
      base: { ...filter, hook: 'forward', priority: 0 },
    },
    ...(['prerouting', 'output'] as const).flatMap((hook) => [
      rule(hook, ...localDestination, ...toPublishedOnAddress),
      rule(hook, ...localDestination, ...toPublished),
    ]),
    ...bridgeRules(networks, rule),
    ...networks.flatMap((network) => subnetRules(network, rule)),
    ...portElements(published),
  ])
  return ruleCount()
}

/** One port more, or less. */
export function changePorts(how: 'add' | 'delete', published: readonly ForwardedPort[]): void {
  if (published.length > 0) runNft(portElements(published, how))
}

function portElements(
  published: readonly ForwardedPort[],
  how: 'add' | 'delete' = 'add',
): readonly NftOperation[] {
  const type = how === 'add' ? 'add-elements' : 'delete-elements'
  return [ports, addressPorts].flatMap((of): readonly NftOperation[] => {
    const elements = published
      .filter(({ port }) => (port.hostAddress === undefined) === (of === ports))
      .map(({ port, address }) => ({
        key: [
          ...(port.hostAddress === undefined ? [] : [port.hostAddress]),
          ...[port.protocol, port.publishedPort],
        ],
        ...(how === 'delete' ? {} : { data: [address, port.targetPort] }),
      }))
    return elements.length === 0 ? [] : [{ type, of, elements }]
  })
}

const natToFound: NftExpression = {
  ...{ type: 'nat', what: 'destination', version: 4 },
  ...{ address: 0, port: 1 },
}

/** Protocol and port lead to address and port. */
const toPublished: readonly NftExpression[] = [
  { type: 'meta', key: 'l4Protocol', to: 0 },
  loadPort('destination', 1),
  { type: 'lookup', set: ports.set, from: 0, to: 0 },
  natToFound,
]

/** ... and so do address, protocol and port. */
const toPublishedOnAddress: readonly NftExpression[] = [
  loadAddress({ version: 4, which: 'destination', to: 0 }),
  { type: 'meta', key: 'l4Protocol', to: 1 },
  loadPort('destination', 2),
  { type: 'lookup', set: addressPorts.set, from: 0, to: 0 },
  natToFound,
]

type AddRule = (chain: string, ...expressions: readonly NftExpression[]) => NftOperation

/** Added first, so that there is one to be removed. */
function anew(table: NftTable): readonly NftOperation[] {
  return [
    { type: 'add-table', ...table },
    { type: 'delete-table', ...table },
    { type: 'add-table', ...table },
  ]
}

/** What holds for all of them alike. */
function bridgeRules(networks: readonly RuntimeNetwork[], rule: AddRule): readonly NftOperation[] {
  const key = ['interface'] as const
  const bridges = networks.map(({ bridge }) => [bridge])
  const internal = networks.filter(({ isInternal }) => isInternal).map(({ bridge }) => [bridge])
  const within = networks.map(({ bridge }) => [bridge, bridge])
  const [from, to] = [inputInterfaceIn('bridges'), outputInterfaceIn('bridges')]
  return [
    ...[where, both].flatMap((table) => filledSet({ ...table, set: 'bridges', key }, bridges)),
    ...filledSet({ ...both, set: 'internal', key }, internal),
    ...filledSet({ ...both, set: 'within', key: [...key, ...key] }, within),
    // What listens on this host's loopback is not for containers.
    rule('guard', ...destinationIp('127.0.0.0/8'), ...from, verdict('drop')),
    rule('apart', ...isWithin, verdict('accept')),
    rule('apart', ...from, ...to, verdict('drop')),
    rule('apart', ...inputInterfaceIn('internal'), verdict('drop')),
    rule('apart', ...outputInterfaceIn('internal'), verdict('drop')),
    rule('postrouting', ...sourceIp('127.0.0.0/8'), ...to, masquerade),
  ]
}

/** It leaves by the bridge that it came from. A name takes four slots. */
const isWithin: readonly NftExpression[] = [
  { type: 'meta', key: 'inputName', to: 0 },
  { type: 'meta', key: 'outputName', to: 4 },
  { type: 'lookup', set: 'within', from: 0 },
]

function subnetRules(network: RuntimeNetwork, rule: AddRule): readonly NftOperation[] {
  const { bridge, isInternal } = network
  const to = outputInterface(bridge)
  return (isInternal ? [] : subnetsOf(network)).flatMap((subnet) => [
    rule('postrouting', ...sourceIp(subnet), ...notOutputInterface(bridge), masquerade),
    // From one container to another of the same network by a port of this host, and back that way.
    rule('postrouting', ...sourceIp(subnet), ...to, ...destinationWasChanged, masquerade),
  ])
}

const masquerade: NftExpression = { type: 'masquerade' }

/** Less than were written where somebody has removed them: `nft flush ruleset` takes those of all programs. */
export function ruleCount(): number {
  return countRules([where, both])
}

/** Takes all rules away: the agent leaves this machine. */
export function removeRules(): void {
  runNft([where, both].flatMap((table) => anew(table).slice(0, 2)))
}
