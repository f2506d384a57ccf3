// Forwarding: the host passes packets on between its links, for containers need that; and for nobody else.
//
//   outside --> container      answers, and ports that are published
//   container --> outside      all
//   outside --> outside        as before: nothing, unless the host was a router already
//
// That is what Docker does with the policy of iptables' FORWARD chain (moby, daemon/libnetwork/drivers/
// bridge/setup_ip_forwarding.go); here it is a table of nftables of our own. The rules come before the switch
// is thrown and go after it is put back, and both are the kernel's: without an agent the host is as safe.
//
// With IPv6 the kernel stops listening to routers once it is one itself, and drops the routes that it had from
// them, unless a link's accept_ra is 2 (Linux, ip-sysctl). So it becomes 2 where it was 1, before.
//
// What the host had is written to a file first, and put back from there.

import { readFileSync, rmSync } from 'node:fs'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { linuxFeatures } from '../../net/linux/features.ts'
import type { Link } from '../../net/linux/netlink/link.ts'
import { Netlink } from '../../net/linux/netlink/netlink.ts'
import type { NftExpression } from '../../net/linux/netlink/nft-expression.ts'
import {
  connectionState,
  destinationWasChanged,
  inputInterface,
  inputInterfaceIn,
  inputKind,
  ipVersion,
  outputInterface,
  outputInterfaceIn,
  verdict,
} from '../../net/linux/netlink/nft-match.ts'
import {
  countRules,
  filledSet,
  type NftOperation,
  runNft,
} from '../../net/linux/netlink/nftables.ts'
import { listSysctls, readSysctl, setSysctl } from '../../net/linux/sysctl.ts'
import { bootId } from '../base/boot-id.ts'
import { writeVolatile } from '../base/volatile-file.ts'
import { Firewalld } from './firewalld.ts'
import { acceptForwarded, describeForwarding } from './other-firewalls.ts'

export type IpVersion = 4 | 6

const switches = { 4: 'net/ipv4/ip_forward', 6: 'net/ipv6/conf/all/forwarding' } as const
const table = { family: 'inet', table: 'skep-forward' } as const
const links6 = 'net/ipv6/conf'
const listens = '/accept_ra'
/** Kinds of links that another engine's containers and virtual machines hang on. */
const virtualPorts: readonly (string | undefined)[] = ['veth', 'tun', 'tap']

/** In the folder of who forwards: what the host had. */
export const forwardingFile = 'forwarding.json'

/** Parameter -> what the host had before us. */
type Former = Readonly<Record<string, string>>

interface FormerFile {
  readonly boot: string
  readonly former: Former
}

export class Forwarding {
  readonly #path: string
  readonly #versions: readonly IpVersion[]
  #bridges: readonly string[] = []
  #former: Former
  /** Versions that containers need to pass. */
  #opened: readonly IpVersion[] = []
  /** Of our table, as it was written. */
  #ruleCount = 0
  /** What other firewalls let through, as it was left; undefined: they are none of our business. */
  #others: string | undefined
  readonly #firewalld = new Firewalld()

  /** `path`: the file with what the host had. `versions`: those that are ours to look after. */
  constructor(path: string, versions: readonly IpVersion[] = [4, 6]) {
    this.#path = path
    this.#versions = versions
    this.#former = loadFormer(path)
  }

  /** These are all bridges with containers of ours that may reach the outside. */
  guard(bridges: readonly string[]): void {
    this.#bridges = bridges
    this.#writeRules()
  }

  /** Packets of these versions pass from here on; false where they did. Throws the kernel's error. */
  open(versions: readonly IpVersion[]): boolean {
    const isChanged = this.#switchOn(versions)
    this.#opened = [...new Set([...this.#opened, ...versions])]
    return isChanged
  }

  #switchOn(versions: readonly IpVersion[]): boolean {
    const closed = versions.filter((version) => readSysctl(switches[version]) === '0')
    // New links get what `default` has. Where an engine was sooner at this boot, those of the last one count.
    const links = closed.includes(6)
      ? listSysctls(links6).map((link) => `${links6}/${link}${listens}`)
      : Object.keys(this.#former).filter((name) => name.endsWith(listens))
    const listening = links.filter((name) => readSysctl(name) === '1')
    if (closed.length + listening.length === 0) return false
    this.#saveFormer({
      ...this.#former,
      ...Object.fromEntries(listening.map((name) => [name, '1'])),
      ...Object.fromEntries(closed.map((version) => [switches[version], '0'])),
    })
    this.#writeRules()
    for (const name of listening) setSysctl(name, '2')
    for (const version of closed) setSysctl(switches[version], '1')
    return true
  }

  /** Puts back what other programs have changed, and names it. Throws the kernel's error. */
  repair(): readonly string[] {
    const isClosed = this.open(this.#opened)
    const isBare = this.#ruleCount > 0 && countRules([table]) < this.#ruleCount
    if (isBare) this.#writeRules()
    const isShut = this.#others !== undefined && describeForwarding() !== this.#others
    if (isShut) this.#passOthers()
    const isTrusted = this.#others === undefined || this.#firewalld.trust(this.#bridges)
    return [
      ...(isClosed ? ['forwarding'] : []),
      ...(isBare ? [`table ${table.table}`] : []),
      ...(isShut ? ["the way through another program's firewall"] : []),
      ...(isTrusted ? [] : ["firewalld's trust in bridges of containers"]),
    ]
  }

  /**
   * The host gets back what it had. Where somebody else's containers live by it by now, forwarding stays as it
   * is until the next boot, and so does what keeps strangers out; these versions are returned.
   */
  close(): readonly IpVersion[] {
    this.#opened = []
    const { ofEngines } = otherBridges(this.#bridges)
    const kept = this.#ours().filter((version) => isNeeded(version, ofEngines))
    for (const version of this.#ours()) {
      if (!kept.includes(version)) setSysctl(switches[version], '0')
    }
    for (const name of kept.includes(6) ? [] : Object.keys(this.#former)) {
      if (name.endsWith(listens) && readSysctl(name) === '2') setSysctl(name, '1')
    }
    this.#saveFormer(Object.fromEntries(kept.map((version) => [switches[version], '0'])))
    this.#bridges = []
    this.#writeRules()
    return kept
  }

  /** Versions that were not passed on before we came. */
  #ours(): readonly IpVersion[] {
    return this.#versions.filter((version) => this.#former[switches[version]] === '0')
  }

  #saveFormer(former: Former): void {
    this.#former = former
    if (Object.keys(former).length === 0) {
      rmSync(this.#path, { force: true })
      return
    }
    writeVolatile(this.#path, JSON.stringify({ boot: bootId(), former } satisfies FormerFile))
  }

  #writeRules(): void {
    this.#ruleCount = this.#replaceRules()
    this.#passOthers()
  }

  /** Another engine sees to its own bridges. */
  #passOthers(): void {
    if (!this.#versions.includes(4) || !linuxFeatures().hasNftables) return
    acceptForwarded(this.#bridges)
    this.#firewalld.trust(this.#bridges)
    this.#others = describeForwarding()
  }

  /** Returns how many there are. */
  #replaceRules(): number {
    const [bridges, closed] = [this.#bridges, this.#ours()]
    if (bridges.length === 0 && closed.length === 0) {
      removeRules()
      return 0
    }
    // Only who keeps strangers out must know them.
    const others = closed.length === 0 ? { ofLan: [], ofEngines: [] } : otherBridges(bridges)
    const ofLan = others.ofLan.map(({ name }) => name)
    const write = (ofEngines: readonly Match[]): void =>
      runNft([
        ...gone,
        { type: 'add-table', ...table },
        { type: 'add-chain', ...table, chain, base },
        ...filledSet(
          ownBridges,
          bridges.map((bridge) => [bridge]),
        ),
        ...this.#versions.flatMap((version) => [
          ...ownRules(version),
          ...(closed.includes(version) ? outsideRules(version, { ofLan, ofEngines }) : []),
        ]),
      ])
    try {
      write([inputKind('bridge')])
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      // Docker's networks do without nftables: its own rules are all there is then.
      if (!linuxFeatures().hasNftables) return 0
      // Linux before 5.1 knows no kinds: those that are there now.
      write(others.ofEngines.map(({ name }) => inputInterface(name)))
    }
    return countRules([table])
  }
}

const chain = 'forward'
const ownBridges = { ...table, set: 'bridges', key: ['interface'] } as const
const base = { type: 'filter', hook: 'forward', priority: 0 } as const
/** Added first, so that there is one to be removed. */
const gone: readonly NftOperation[] = [
  { type: 'add-table', ...table },
  { type: 'delete-table', ...table },
]

function removeRules(): void {
  try {
    runNft(gone)
  } catch (error) {
    // A kernel without nftables has none of ours.
    if (!hasCode(error, 'unavailable')) throw error
  }
}

type Match = readonly NftExpression[]

function rulesOf(version: IpVersion, matches: readonly Match[]): readonly NftOperation[] {
  return matches.map((match) => ({
    type: 'add-rule',
    ...table,
    chain,
    expressions: [...ipVersion(version), ...match],
  }))
}

/** What may come to our containers, and that they may go anywhere. */
function ownRules(version: IpVersion): readonly NftOperation[] {
  return rulesOf(version, [
    [...connectionState('established', 'related'), verdict('accept')],
    [...inputInterfaceIn(ownBridges.set), verdict('accept')],
    // A published port, of ours or of another engine.
    [...destinationWasChanged, verdict('accept')],
    [...outputInterfaceIn(ownBridges.set), verdict('drop')],
  ])
}

/** The host was no router: nobody else gets through. */
function outsideRules(
  version: IpVersion,
  { ofLan, ofEngines }: { readonly ofLan: readonly string[]; readonly ofEngines: readonly Match[] },
): readonly NftOperation[] {
  return rulesOf(version, [
    // What a bridge passes on from port to port comes by here too, where br_netfilter is loaded: virtual
    // machines and their LAN need no router for that.
    ...ofLan.map((name) => [...inputInterface(name), ...outputInterface(name), verdict('accept')]),
    ...ofLan.map((name) => [...inputInterface(name), verdict('drop')]),
    // Another engine's containers, or virtual machines, which it looks after itself.
    ...ofEngines.map((from) => [...from, verdict('accept')]),
    [verdict('drop')],
  ])
}

/** The bridges but these. One of the LAN has a network card as a port: who comes from there comes from outside. */
function otherBridges(own: readonly string[]): Record<'ofLan' | 'ofEngines', readonly Link[]> {
  const names = new Set(own)
  const netlink = new Netlink()
  try {
    const others = netlink.links({ kind: 'bridge' }).filter(({ name }) => !names.has(name))
    const ofLan = others.filter(({ index }) =>
      netlink.links({ master: index }).some(({ kind }) => !virtualPorts.includes(kind)),
    )
    return { ofLan, ofEngines: others.filter((bridge) => !ofLan.includes(bridge)) }
  } finally {
    netlink.close()
  }
}

/** True where one of the bridges has an address of that version. */
function isNeeded(version: IpVersion, bridges: readonly Link[]): boolean {
  const netlink = new Netlink()
  try {
    const addresses = netlink
      .addresses()
      .filter(({ scope, cidr }) => scope === 'global' && cidr.includes(':') === (version === 6))
    return bridges.some((bridge) => addresses.some(({ index }) => index === bridge.index))
  } finally {
    netlink.close()
  }
}

/** At another boot the host has begun anew; only which links listen to routers is still true. */
function loadFormer(path: string): Former {
  try {
    const { boot, former = {} } = JSON.parse(readFileSync(path, 'utf8')) as Partial<FormerFile>
    if (boot === bootId()) return former
    return Object.fromEntries(Object.entries(former).filter(([name]) => name.endsWith(listens)))
  } catch {
    // None, or half of one: it was written before anything was changed.
    return {}
  }
}
