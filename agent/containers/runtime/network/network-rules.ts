// Rules of the firewall (nftables) for containers of this node: masquerading, published ports, and what keeps
// networks apart. All are in one table for each family. Published ports are elements of a map in it, bridges and
// subnets of sets: a packet passes as many rules among a hundred networks as among two, and one more network is a few
// elements more. Only a subnet of a new prefix length needs rules; then the tables are made anew.

import { firstIp, formatIp, parseCidr } from '../../../../core/base/address.ts'
import { equal } from '../../../../core/base/equal.ts'
import { memoized } from '../../../../core/base/maps.ts'
import type { NftExpression } from '../../../../net/linux/netlink/nft-expression.ts'
import {
  destinationIp,
  destinationWasChanged,
  inputInterfaceIn,
  loadAddress,
  loadPort,
  localDestination,
  outputInterfaceIn,
  sourceIp,
  sourcePrefix,
  verdict,
} from '../../../../net/linux/netlink/nft-match.ts'
import {
  countRules,
  type NftElement,
  type NftOperation,
  type NftSet,
  type NftTable,
  runNft,
} from '../../../../net/linux/netlink/nftables.ts'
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

const bridges: NftSet = { ...where, set: 'bridges', key: ['interface'] }
const bridgesOfBoth: NftSet = { ...bridges, ...both }
const internal: NftSet = { ...both, set: 'internal', key: ['interface'] }
/** Each bridge with itself. */
const within: NftSet = { ...both, set: 'within', key: ['interface', 'interface'] }

/** Of the subnets of one prefix length that lead outside: their first addresses; and each with its bridge. */
function subnetSets(prefix: number): { readonly subnets: NftSet; readonly homes: NftSet } {
  return {
    subnets: { ...where, set: `subnets-${prefix}`, key: ['ipv4'] },
    homes: { ...where, set: `homes-${prefix}`, key: ['ipv4', 'interface'] },
  }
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
    type: 'add-chain',
    ...where,
    chain: hook,
    base: { type: 'nat', hook, priority },
  })
  const filter = { type: 'filter' } as const
  const rule: AddRule = (chain, ...expressions) => ({
    type: 'add-rule',
    ...(chain === 'apart' ? both : where),
    chain,
    expressions,
  })
  runNft([
    ...anew(where),
    ...anew(both),
    { type: 'add-set', ...ports },
    { type: 'add-set', ...addressPorts },
    ...[nat('prerouting', -100), nat('output', -100), nat('postrouting', 100)],
    {
      type: 'add-chain',
      ...where,
      chain: 'guard',
      base: { ...filter, hook: 'prerouting', priority: -300 },
    },
    {
      type: 'add-chain',
      ...both,
      chain: 'apart',
      base: { ...filter, hook: 'forward', priority: 0 },
    },
    ...(['prerouting', 'output'] as const).flatMap((hook) => [
      rule(hook, ...localDestination, ...toPublishedOnAddress),
      rule(hook, ...localDestination, ...toPublished),
    ]),
    ...bridgeRules(rule),
    ...prefixesOf(networks).flatMap((prefix) => subnetRules(prefix, rule)),
    ...networkElements('add-elements', networks),
    ...portElements(published),
  ])
  return ruleCount()
}

/**
 * From the networks that were written to these, in one step. False, and nothing has changed, where that takes other
 * rules. Throws the kernel's error where the sets are not as they were written.
 */
export function changeNetworks(
  before: readonly RuntimeNetwork[],
  after: readonly RuntimeNetwork[],
): boolean {
  const [had, has] = [new Set(before), new Set(after)]
  const gone = before.filter((network) => !has.has(network))
  const added = after.filter((network) => !had.has(network))
  const isShared = gone.some((one) => after.some((other) => had.has(other) && share(one, other)))
  if (isShared || !equal(prefixesOf(before), prefixesOf(after))) return false
  runNft([...networkElements('delete-elements', gone), ...networkElements('add-elements', added)])
  return true
}

/** Whether an element of the one is the other's too. */
function share(one: RuntimeNetwork, other: RuntimeNetwork): boolean {
  const isOfOther = (subnet: object): boolean =>
    masqueradedOf(other).some((each) => equal(each, subnet))
  return one.bridge === other.bridge || masqueradedOf(one).some(isOfOther)
}

function networkElements(
  type: 'add-elements' | 'delete-elements',
  networks: readonly RuntimeNetwork[],
): readonly NftOperation[] {
  return networks.flatMap((network) => {
    const { bridge, isInternal } = network
    const one = (of: NftSet, ...key: NftElement['key']): NftOperation => ({
      type,
      of,
      elements: [{ key }],
    })
    return [
      ...[one(bridges, bridge), one(bridgesOfBoth, bridge), one(within, bridge, bridge)],
      ...(isInternal ? [one(internal, bridge)] : []),
      ...masqueradedOf(network).flatMap(({ first, prefix }) => {
        const { subnets, homes } = subnetSets(prefix)
        return [one(subnets, first), one(homes, first, bridge)]
      }),
    ]
  })
}

/** Its subnets that lead outside. */
const masqueradedOf = memoized((network: RuntimeNetwork) =>
  (network.isInternal ? [] : subnetsOf(network))
    .flatMap((subnet) => parseCidr(subnet) ?? [])
    .map((cidr) => ({ first: formatIp(firstIp(cidr)), prefix: cidr.prefix })),
)

function prefixesOf(networks: readonly RuntimeNetwork[]): readonly number[] {
  const all = networks.flatMap(masqueradedOf).map(({ prefix }) => prefix)
  return [...new Set(all)].sort((a, b) => a - b)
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
  type: 'nat',
  what: 'destination',
  version: 4,
  address: 0,
  port: 1,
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
function bridgeRules(rule: AddRule): readonly NftOperation[] {
  const [from, to] = [inputInterfaceIn(bridges.set), outputInterfaceIn(bridges.set)]
  return [
    ...[bridges, bridgesOfBoth, internal, within].map(addSet),
    // What listens on this host's loopback is not for containers.
    rule('guard', ...destinationIp('127.0.0.0/8'), ...from, verdict('drop')),
    rule('apart', ...isWithin, verdict('accept')),
    rule('apart', ...from, ...to, verdict('drop')),
    rule('apart', ...inputInterfaceIn(internal.set), verdict('drop')),
    rule('apart', ...outputInterfaceIn(internal.set), verdict('drop')),
    rule('postrouting', ...sourceIp('127.0.0.0/8'), ...to, masquerade),
  ]
}

/** It leaves by the bridge that it came from. A name takes four slots. */
const isWithin: readonly NftExpression[] = [
  { type: 'meta', key: 'inputName', to: 0 },
  { type: 'meta', key: 'outputName', to: 4 },
  { type: 'lookup', set: within.set, from: 0 },
]

function subnetRules(prefix: number, rule: AddRule): readonly NftOperation[] {
  const { subnets, homes } = subnetSets(prefix)
  const isOurs = [...sourcePrefix(prefix), { type: 'lookup', set: subnets.set } as const]
  const leaves: readonly NftExpression[] = [
    ...sourcePrefix(prefix),
    { type: 'meta', key: 'outputName', to: 1 },
    { type: 'lookup', set: homes.set, from: 0, isInverted: true },
  ]
  return [
    ...[subnets, homes].map(addSet),
    rule('postrouting', ...isOurs, ...leaves, masquerade),
    // From one container to another of the same network by a port of this host, and back that way.
    rule('postrouting', ...isOurs, ...destinationWasChanged, masquerade),
  ]
}

function addSet(set: NftSet): NftOperation {
  return { type: 'add-set', ...set }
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
