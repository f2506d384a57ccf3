// Builds the nftables operations that atomically update a container's namespace from one `VipPlan`
// to the next. A plan maps virtual IPs (VIPs) to tasks.
//
//   table ip skep (and ip6 skep)
//     map vips       10.0.1.2 -> goto of-3          one chain for each number of tasks
//     map backends   10.0.1.2 . 0 -> 10.0.1.11      tasks keep their index; a freed index is reused
//   table inet skep
//     set addresses4 10.0.1.2                       all VIPs, including those without tasks

import { memoized } from '../../core/base/maps.ts'
import type { NftExpression } from '../linux/netlink/nft-expression.ts'
import { ipVersion, l4Protocol, loadAddress } from '../linux/netlink/nft-match.ts'
import type { NftElement, NftOperation, NftSet, NftTable } from '../linux/netlink/nftables.ts'
import { type VipPlan, type VipRow, vipDifference } from './vip.ts'

const vipTable = 'skep'

/** With this priority, Skep's rules are applied before Docker's NAT rules (dstnat, -100). */
const natPriority = -105

const families = { 4: 'ip', 6: 'ip6' } as const

/**
 * The rules that reject packets are in an nftables table of the inet family. Only that family has
 * one reject expression for both ICMP and ICMPv6.
 */
const refusing = { family: 'inet', table: vipTable } as const

interface Sets {
  readonly vips: NftSet
  readonly backends: NftSet
  readonly addresses: NftSet
}

/**
 * Returns the nftables operations that update a namespace's virtual IP rules from `before` to
 * `next`. If `before` is undefined, the current rules are unknown, so the nftables tables are
 * recreated. The result is empty if nothing has changed.
 */
export function vipBatch(
  before: readonly VipPlan[] | undefined,
  next: readonly VipPlan[],
): readonly NftOperation[] {
  const made = before === undefined ? makeTables() : []
  const { from, to } = vipDifference(before ?? [], next)
  const changes = ([4, 6] as const).flatMap((version) => {
    const sizesIn = (plans: readonly VipPlan[]): ReadonlySet<number> =>
      new Set(plans.flatMap((plan) => [...sizesOf(plan)[version]]))
    const rows = { from: rowsOf(from, version), to: rowsOf(to, version) }
    return change(version, rows, { from: sizesIn(before ?? []), to: sizesIn(next) })
  })
  return [...made, ...changes]
}

function rowsOf(plan: VipPlan, version: 4 | 6): readonly VipRow[] {
  return [...plan.values()].filter((row) => row.version === version)
}

const tables: readonly NftTable[] = [
  refusing,
  ...([4, 6] as const).map((version) => ({ family: families[version], table: vipTable })),
]

/** The operations that remove the tables. They fail with ENOENT if the tables do not exist. */
export const removeVips: readonly NftOperation[] = tables.map((table) => ({
  type: 'delete-table',
  ...table,
}))

function makeTables(): readonly NftOperation[] {
  return [
    ...tables.flatMap((table): NftOperation[] => [
      { type: 'add-table', ...table },
      { type: 'delete-table', ...table },
      { type: 'add-table', ...table },
    ]),
    ...([4, 6] as const).flatMap(makeNat),
    ...makeRefusal(),
  ]
}

function makeNat(version: 4 | 6): readonly NftOperation[] {
  const where = { family: families[version], table: vipTable }
  const sets = setsOf(version)
  const expressions: readonly NftExpression[] = [
    loadAddress({ version, which: 'destination' }),
    { type: 'lookup', set: sets.vips.set, to: 'verdict' },
  ]
  return [
    { type: 'add-set', ...sets.vips },
    { type: 'add-set', ...sets.backends },
    // The output hook sees the container's own packets. The prerouting hook sees the packets that
    // the container forwards for others.
    ...(['output', 'prerouting'] as const).flatMap((hook): NftOperation[] => [
      {
        type: 'add-chain',
        ...where,
        chain: hook,
        base: { type: 'nat', hook, priority: natPriority },
      },
      { type: 'add-rule', ...where, chain: hook, expressions },
    ]),
  ]
}

/**
 * Builds the rules that reject packets to a virtual IP (VIP) that has no task. Such packets are
 * recognized because their destination is still the VIP after NAT.
 */
function makeRefusal(): readonly NftOperation[] {
  const refusals = ([4, 6] as const).flatMap((version) => {
    const isRefused: readonly NftExpression[] = [
      ...ipVersion(version),
      loadAddress({ version, which: 'destination' }),
      { type: 'lookup', set: setsOf(version).addresses.set },
    ]
    const reset: NftExpression = { type: 'reject', by: 'tcp-reset' }
    const unreachable: NftExpression = { type: 'reject', by: 'port-unreachable' }
    return [
      [...isRefused, ...l4Protocol('tcp'), reset],
      [...isRefused, unreachable],
    ]
  })
  return [
    { type: 'add-set', ...setsOf(4).addresses },
    { type: 'add-set', ...setsOf(6).addresses },
    ...(['output', 'forward'] as const).flatMap((hook): NftOperation[] => [
      {
        type: 'add-chain',
        ...refusing,
        chain: hook,
        base: { type: 'filter', hook, priority: 0 },
      },
      ...refusals.map(
        (expressions): NftOperation => ({
          type: 'add-rule',
          ...refusing,
          chain: hook,
          expressions,
        }),
      ),
    ]),
  ]
}

/**
 * Builds the nftables operations for one IP version. `from` and `to` hold only the virtual IPs that
 * have changed, but `sizes` holds the task counts of all virtual IPs.
 */
function change(
  version: 4 | 6,
  { from, to }: Readonly<Record<'from' | 'to', readonly VipRow[]>>,
  sizes: Readonly<Record<'from' | 'to', ReadonlySet<number>>>,
): readonly NftOperation[] {
  const sets = setsOf(version)
  const had = new Map(from.map((row) => [row.vip, row]))
  const has = new Map(to.map((row) => [row.vip, row]))
  const goes: readonly Change[] = [
    ...differences(sets.addresses, from.map(addressElement), to.map(addressElement)),
    ...[...new Set([...had.keys(), ...has.keys()])].flatMap((vip) => {
      const [old, now] = [had.get(vip), has.get(vip)]
      if (old?.backends === now?.backends) return []
      return [
        ...differences(sets.vips, verdictElements(old), verdictElements(now)),
        ...differences(sets.backends, backendElements(old), backendElements(now)),
      ]
    }),
  ]
  const chains = [...sizes.to].filter((size) => !sizes.from.has(size))
  const unused = [...sizes.from].filter((size) => !sizes.to.has(size))
  const where = { family: families[version], table: vipTable }
  // Deletions of nftables elements come before additions, because the same key can be both deleted
  // and added.
  return [
    ...chains.flatMap((size) => makeChain(version, size)),
    ...merged('delete-elements', goes),
    ...merged('add-elements', goes),
    ...unused.flatMap((size): NftOperation[] => [
      { type: 'flush-chain', ...where, chain: chainOf(size) },
      { type: 'delete-chain', ...where, chain: chainOf(size) },
    ]),
  ]
}

/**
 * Returns the distinct task counts of the virtual IPs, separately for each IP version. Virtual IPs
 * with the same number of tasks share one nftables chain.
 */
const sizesOf = memoized((plan: VipPlan) => {
  const sizes = { 4: new Set<number>(), 6: new Set<number>() }
  plan.forEach(({ version, backends }) => {
    if (backends.length > 0) sizes[version].add(backends.length)
  })
  return sizes
})

function chainOf(size: number): string {
  return `of-${size}`
}

/** Builds the chain that picks one of `size` tasks at random. */
function makeChain(version: 4 | 6, size: number): readonly NftOperation[] {
  const where = { family: families[version], table: vipTable, chain: chainOf(size) }
  const expressions: readonly NftExpression[] = [
    loadAddress({ version, which: 'destination' }),
    { type: 'numgen', modulus: size, to: version === 4 ? 1 : 4 },
    { type: 'lookup', set: setsOf(version).backends.set, to: 0 },
    { type: 'nat', what: 'destination', version, address: 0 },
  ]
  return [
    { type: 'add-chain', ...where },
    { type: 'add-rule', ...where, expressions },
  ]
}

interface Change {
  readonly type: 'delete-elements' | 'add-elements'
  readonly of: NftSet
  readonly elements: readonly NftElement[]
}

function addressElement({ vip }: VipRow): NftElement {
  return { key: [vip] }
}

function verdictElements(row: VipRow | undefined): readonly NftElement[] {
  if (row === undefined || row.backends.length === 0) return []
  return [{ key: [row.vip], data: { type: 'goto', chain: chainOf(row.backends.length) } }]
}

function backendElements(row: VipRow | undefined): readonly NftElement[] {
  if (row === undefined) return []
  return row.backends.map((address, place) => ({ key: [row.vip, place], data: [address] }))
}

function differences(
  of: NftSet,
  from: readonly NftElement[],
  to: readonly NftElement[],
): readonly Change[] {
  const [had, has] = [textsOf(from), textsOf(to)]
  const removed = from.filter((_, index) => !has.set.has(had.list[index] ?? ''))
  const added = to.filter((_, index) => !had.set.has(has.list[index] ?? ''))
  return [
    { type: 'delete-elements', of, elements: removed },
    { type: 'add-elements', of, elements: added },
  ]
}

function textsOf(elements: readonly NftElement[]): {
  readonly list: readonly string[]
  readonly set: ReadonlySet<string>
} {
  const list = elements.map(({ key, data }) => JSON.stringify([key, data]))
  return { list, set: new Set(list) }
}

/** Merges all changes of the given type into one operation for each nftables set. */
function merged(type: Change['type'], changes: readonly Change[]): readonly NftOperation[] {
  const bySet = new Map<string, { of: NftSet; elements: NftElement[] }>()
  for (const change of changes) {
    if (change.type !== type || change.elements.length === 0) continue
    const found = bySet.get(change.of.set) ?? { of: change.of, elements: [] }
    for (const element of change.elements) found.elements.push(element)
    bySet.set(change.of.set, found)
  }
  return [...bySet.values()].map(({ of, elements }) => ({ type, of, elements }))
}

function setsOf(version: 4 | 6): Sets {
  const where = { family: families[version], table: vipTable }
  const ip = version === 4 ? 'ipv4' : 'ipv6'
  return {
    vips: { ...where, set: 'vips', key: [ip], data: 'verdict' },
    backends: { ...where, set: 'backends', key: [ip, 'mark'], data: [ip] },
    addresses: { ...refusing, set: `addresses${version}`, key: [ip] },
  }
}
