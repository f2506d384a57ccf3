// Enables IP forwarding for containers without turning the host into a router.
//
//   outside --> container      only replies and published ports
//   container --> outside      everything
//   outside --> outside        nothing, unless the host was already a router
//
// Docker achieves the same with the policy of iptables' FORWARD chain (moby,
// daemon/libnetwork/drivers/bridge/setup_ip_forwarding.go). Skep uses its own nftables table. The
// rules are added before forwarding is enabled, and removed after forwarding is disabled. The
// kernel keeps both the rules and the forwarding setting, so the host stays protected while the
// agent is not running.
//
// With IPv6 forwarding enabled, the kernel ignores router advertisements and drops the routes
// learned from them, unless a link's accept_ra is 2 (see ip-sysctl in the Linux documentation).
// Links whose accept_ra is 1 are therefore set to 2 before forwarding is enabled.
//
// A write to either switch also overwrites the `forwarding` of every link, and for IPv4 the setting
// accept_redirects. A link that forwarded on its own keeps doing so.
//
// The host's original settings are saved to a file before any change, and are restored from that
// file. If another program, such as a VPN server, enables forwarding later, the host counts as a
// router from then on.

import { CodedError, hasCode } from '../../core/base/error.ts'
import { hasNftFor } from '../../net/linux/features.ts'
import type { Link } from '../../net/linux/netlink/link.ts'
import { withNetlink } from '../../net/linux/netlink/netlink.ts'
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
  Nftables,
  type NftOperation,
  runNft,
  writeTables,
} from '../../net/linux/netlink/nftables.ts'
import { listSysctls, readSysctl, setSysctl, wasSysctlWritten } from '../../net/linux/sysctl.ts'
import { bootId } from '../base/boot-id.ts'
import { existsSync, readdirSync, readFileSync, readTextAtStartup } from '../base/startup-files.ts'
import { removeIfPossible, writeVolatile } from '../base/volatile-file.ts'
import { Firewalld } from './firewalld.ts'
import { acceptForwarded, describeForwarding } from './other-firewalls.ts'

export type IpVersion = 4 | 6

const switches = { 4: 'net/ipv4/ip_forward', 6: 'net/ipv6/conf/all/forwarding' } as const
const table = { family: 'inet', table: 'skep-forward' } as const
const links6 = 'net/ipv6/conf'
const listens = '/accept_ra'
const redirects = 'net/ipv4/conf/all/accept_redirects'
/** The link types that connect containers and virtual machines to a bridge. */
const virtualPorts: readonly (string | undefined)[] = ['veth', 'tun', 'tap']
const vpnKinds = ['wireguard', 'tun', 'ovpn']

/** The name of the file that stores the host's original settings. */
export const forwardingFile = 'forwarding.json'

/** Maps each changed sysctl to its original value. */
type OriginalSettings = Readonly<Record<string, string>>

interface OriginalSettingsFile {
  readonly boot: string
  readonly former: OriginalSettings
}

export class Forwarding {
  readonly #path: string
  readonly #versions: readonly IpVersion[]
  #bridges: readonly string[] = []
  #original: OriginalSettings
  /** False after a failed write. Without the file, the next agent would leave forwarding unfiltered. */
  #isSaved: boolean
  /** The IP versions for which containers need forwarding. */
  #opened: readonly IpVersion[] = []
  /** The number of rules that were last written to Skep's table. */
  #ruleCount = 0
  /**
   * A summary of other firewalls' forward chains, taken after Skep last changed them. It is
   * undefined if Skep does not modify other firewalls.
   */
  #others: string | undefined
  readonly #firewalld = new Firewalld()

  /**
   * `path` is the file for the host's original settings, and `versions` lists the IP versions to
   * manage. `root` is the directory that contains /etc.
   */
  constructor(path: string, versions: readonly IpVersion[] = [4, 6], root = '') {
    this.#path = path
    this.#versions = versions
    // After a reboot, Docker enables IPv6 forwarding for Skep's networks before the agent starts.
    this.#original = loadOriginal(path, () => !versions.includes(4) && !isIp6Configured(root))
    this.#isSaved = this.#ours().length === 0
  }

  /** Sets the complete list of bridges whose containers are allowed to reach external networks. */
  guard(bridges: readonly string[]): void {
    this.#bridges = bridges
    this.#writeRules()
  }

  /**
   * Enables forwarding for these IP versions, and reports whether anything changed. Throws the
   * kernel's error.
   */
  open(versions: readonly IpVersion[]): boolean {
    const isChanged = this.#switchOn(versions)
    this.#opened = [...new Set([...this.#opened, ...versions])]
    const wanted = this.#ours()
      .map((version): string => switches[version])
      .filter(wasSysctlWritten)
    if (wanted.length === 0) return isChanged
    this.#saveOriginal(
      Object.fromEntries(Object.entries(this.#original).filter(([name]) => !wanted.includes(name))),
    )
    this.#writeRules()
    return isChanged
  }

  #switchOn(versions: readonly IpVersion[]): boolean {
    const closed = versions.filter((version) => readSysctl(switches[version]) === '0')
    // Find the network interfaces whose accept_ra setting may need to change. They include
    // `default`, whose setting new interfaces inherit. If IPv6 forwarding is already enabled, for
    // example by Docker after a reboot, use the list of interfaces that was saved earlier.
    const links = closed.includes(6)
      ? listSysctls(links6)
          .filter((link) => readSysctl(`${links6}/${link}/forwarding`) === '0')
          .map((link) => `${links6}/${link}${listens}`)
      : Object.keys(this.#original).filter((name) => name.endsWith(listens))
    const listening = links.filter((name) => readSysctl(name) === '1')
    if (closed.length + listening.length === 0) return false
    this.#saveOriginal({
      ...this.#original,
      ...Object.fromEntries(closed.flatMap(overwrittenBy)),
      ...Object.fromEntries(listening.map((name) => [name, '1'])),
      ...Object.fromEntries(closed.map((version) => [switches[version], '0'])),
    })
    this.#writeRules()
    for (const name of listening) setSysctl(name, '2')
    for (const version of closed) setSysctl(switches[version], '1')
    return true
  }

  /**
   * Restores settings that other programs have changed, and returns a description of each repair.
   * Throws the kernel's error.
   */
  repair(): readonly string[] {
    if (!this.#isSaved) this.#saveOriginal(this.#original)
    const isClosed = this.open(this.#opened)
    const isBare = this.#ruleCount > 0 && countRules([table]) < this.#ruleCount
    if (isBare) this.#writeRules()
    const isShut = this.#others !== undefined && describeForwarding() !== this.#others
    if (isShut) this.#openOtherFirewalls()
    const isTrusted = this.#others === undefined || this.#firewalld.trust(this.#bridges)
    return [
      ...(isClosed ? ['forwarding'] : []),
      ...(isBare ? [`table ${table.table}`] : []),
      ...(isShut ? ["forwarding rules in another program's firewall"] : []),
      ...(isTrusted ? [] : ["container bridges in firewalld's trusted zone"]),
    ]
  }

  /**
   * Restores the host's original settings. If containers of another container engine now depend on
   * forwarding, forwarding and Skep's filter rules stay enabled until the next boot. Returns the IP
   * versions for which forwarding stays enabled. `former` names bridges that an earlier agent may have
   * opened in other firewalls.
   */
  close(former: readonly string[] = []): readonly IpVersion[] {
    this.#opened = []
    const { ofEngines } = otherBridges(this.#bridges)
    // The bridges of internal overlays are Skep's too, but need no forwarding.
    const others = ofEngines.filter(({ name }) => !name.startsWith('sk-'))
    const kept = this.#ours().filter((version) => isNeeded(version, others))
    for (const version of this.#ours()) {
      if (!kept.includes(version)) setSysctl(switches[version], '0')
    }
    const staying: Record<string, string> = {}
    for (const [name, value] of Object.entries(this.#original)) {
      if (kept.some((version) => name.startsWith(`net/ipv${version}/`))) staying[name] = value
      else if (!name.endsWith(listens) || readSysctl(name) === '2') setSysctl(name, value)
    }
    this.#saveOriginal(staying)
    this.#bridges = []
    this.#writeRules(former)
    return kept
  }

  /** Resolves when other firewalls have made the changes that were requested from them. */
  settled(): Promise<void> {
    return this.#firewalld.settled()
  }

  /** Returns the IP versions for which Skep enabled forwarding. */
  #ours(): readonly IpVersion[] {
    return this.#versions.filter((version) => this.#original[switches[version]] === '0')
  }

  #saveOriginal(former: OriginalSettings): void {
    this.#original = former
    const text = JSON.stringify({ boot: bootId(), former } satisfies OriginalSettingsFile)
    const isEmpty = Object.keys(former).length === 0
    const saved = isEmpty ? removeIfPossible(this.#path) : writeVolatile(this.#path, text)
    this.#isSaved = true
    saved.catch(() => {
      this.#isSaved = false
    })
  }

  #writeRules(former: readonly string[] = []): void {
    this.#ruleCount = this.#replaceRules()
    this.#openOtherFirewalls(former)
  }

  /**
   * Lets container traffic through other firewalls. This step is skipped with Docker, because
   * Docker opens those firewalls for its own bridges.
   */
  #openOtherFirewalls(former: readonly string[] = []): void {
    if (!this.#versions.includes(4) || !hasNftFor('tables')) return
    acceptForwarded(this.#bridges)
    this.#firewalld.trust(this.#bridges, former)
    this.#others = describeForwarding()
  }

  /** Replaces Skep's forwarding rules and returns the number of rules. */
  #replaceRules(): number {
    const [bridges, closed] = [this.#bridges, this.#ours()]
    if (bridges.length === 0 && closed.length === 0) {
      removeRules()
      return 0
    }
    // The other bridges matter only if Skep must block forwarding between outside networks.
    const others = closed.length === 0 ? { ofLan: [], ofEngines: [] } : otherBridges(bridges)
    const ofLan = others.ofLan.map(({ name }) => name)
    const routing = Object.keys(this.#original).flatMap(
      (name) => /^net\/ipv4\/conf\/(.+)\/forwarding$/.exec(name)?.[1] ?? [],
    )
    const write = (ofEngines: readonly Match[], ofVpns: readonly Match[]): number =>
      writeTables([
        ...gone,
        { type: 'add-table', ...table },
        { type: 'add-chain', ...table, chain, base },
        ...filledSet(
          ownBridges,
          bridges.map((bridge) => [bridge]),
        ),
        ...this.#versions.flatMap((version) => [
          ...ownRules(version),
          ...rulesOf(
            version,
            version === 4
              ? routing.map((name) => [...inputInterface(name), verdict('accept')])
              : [],
          ),
          ...(closed.includes(version) ? outsideRules(version, { ofLan, ofEngines, ofVpns }) : []),
        ]),
      ])
    try {
      return write([inputKind('bridge')], vpnKinds.map(inputKind))
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      // Docker's networks work on a kernel that cannot run these rules. On such a kernel, Skep
      // adds no rules and only Docker's own rules apply.
      if (!hasNftFor('forwarding')) return 0
      // Before Linux 5.1, a rule cannot match interfaces by type, so the existing bridges are
      // matched by name.
      return write(
        others.ofEngines.map(({ name }) => inputInterface(name)),
        [],
      )
    }
  }
}

/** Returns the settings that would not get their values back if forwarding were only switched off again. */
function overwrittenBy(version: IpVersion): readonly (readonly [name: string, value: string])[] {
  const directory = `net/ipv${version}/conf`
  const routing = listSysctls(directory)
    .map((link) => `${directory}/${link}/forwarding`)
    .filter((name) => readSysctl(name) === '1')
  return [
    ...routing.map((name) => [name, '1'] as const),
    ...(version === 4 && readSysctl(redirects) === '0' ? [[redirects, '0'] as const] : []),
  ]
}

const chain = 'forward'
const ownBridges = { ...table, set: 'bridges', key: ['interface'] } as const
const base = { type: 'filter', hook: 'forward', priority: 0 } as const
/**
 * Deletes the table. The table is added before it is deleted, because deleting a missing table
 * would fail.
 */
const gone: readonly NftOperation[] = [
  { type: 'add-table', ...table },
  { type: 'delete-table', ...table },
]

function removeRules(): void {
  try {
    runNft(gone)
  } catch (error) {
    // A kernel without nftables has no rules to remove.
    if (!hasCode(error, 'unavailable')) throw error
  }
}

/**
 * Reports whether Skep has dropped packets that a VPN wanted to have forwarded. Only these packets
 * reveal a VPN server that has not written the setting while the agent was watching. Throws the kernel's error.
 */
export function hasDroppedVpnTraffic(): boolean {
  const nftables = new Nftables()
  try {
    return nftables.rules({ ...table, chain }).some(({ packets = 0n }) => packets > 0n)
  } finally {
    nftables.close()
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

/** Returns the rules that allow all traffic from containers and restrict traffic to them. */
function ownRules(version: IpVersion): readonly NftOperation[] {
  return rulesOf(version, [
    [...connectionState('established', 'related'), verdict('accept')],
    [...inputInterfaceIn(ownBridges.set), verdict('accept')],
    // Accept traffic to a port that Skep or another engine has published.
    [...destinationWasChanged, verdict('accept')],
    [...outputInterfaceIn(ownBridges.set), verdict('drop')],
  ])
}

/**
 * Returns the rules that drop forwarded traffic that is unrelated to containers. These rules are
 * used on a host that was not a router before Skep enabled forwarding.
 */
function outsideRules(
  version: IpVersion,
  {
    ofLan,
    ofEngines,
    ofVpns,
  }: Record<'ofEngines' | 'ofVpns', readonly Match[]> & { readonly ofLan: readonly string[] },
): readonly NftOperation[] {
  return rulesOf(version, [
    // With br_netfilter loaded, traffic between the ports of one bridge also passes through this
    // chain. Such traffic is accepted, because virtual machines reach their LAN that way.
    ...ofLan.map((name) => [...inputInterface(name), ...outputInterface(name), verdict('accept')]),
    ...ofLan.map((name) => [...inputInterface(name), verdict('drop')]),
    // Accept traffic from another engine's containers or virtual machines, because that engine
    // filters the traffic itself.
    ...ofEngines.map((from) => [...from, verdict('accept')]),
    // These packets are not accepted, because that would open the LAN to the peers of a VPN client.
    ...ofVpns.map((from): Match => [...from, { type: 'counter' }, verdict('drop')]),
    [verdict('drop')],
  ])
}

/**
 * Divides all bridges except `own` into two groups: LAN bridges, and bridges of container engines
 * or VM engines. A bridge with a physical port belongs to the LAN, and its traffic counts as
 * external.
 */
function otherBridges(own: readonly string[]): Record<'ofLan' | 'ofEngines', readonly Link[]> {
  const names = new Set(own)
  return withNetlink((netlink) => {
    const others = netlink.links({ kind: 'bridge' }).filter(({ name }) => !names.has(name))
    const ofLan = others.filter(({ index }) =>
      netlink.links({ master: index }).some(({ kind }) => !virtualPorts.includes(kind)),
    )
    return { ofLan, ofEngines: others.filter((bridge) => !ofLan.includes(bridge)) }
  })
}

/** Reports whether any of the bridges has an address of this IP version. */
function isNeeded(version: IpVersion, bridges: readonly Link[]): boolean {
  return withNetlink((netlink) => {
    const addresses = netlink
      .addresses()
      .filter(({ scope, cidr }) => scope === 'global' && cidr.includes(':') === (version === 6))
    return bridges.some((bridge) => addresses.some(({ index }) => index === bridge.index))
  })
}

/**
 * Loads the host's original settings. After a reboot, only the accept_ra entries are still valid,
 * and that of IPv6 forwarding if `isIp6Ours` agrees.
 */
function loadOriginal(path: string, isIp6Ours: () => boolean): OriginalSettings {
  try {
    const { boot, former = {} } = JSON.parse(
      readFileSync(path, 'utf8'),
    ) as Partial<OriginalSettingsFile>
    if (boot === bootId()) return former
    return Object.fromEntries(
      Object.entries(former).filter(
        ([name]) => name.endsWith(listens) || (name === switches[6] && isIp6Ours()),
      ),
    )
  } catch {
    // A missing or partial file means that nothing was changed in this boot.
    return {}
  }
}

/** Reports whether the machine's own configuration enables IPv6 forwarding at boot (sysctl.d(5)). */
function isIp6Configured(root: string): boolean {
  const files = ['etc', 'run', 'usr/local/lib', 'usr/lib', 'lib']
    .map((parent) => `${root}/${parent}/sysctl.d`)
    .filter((directory) => existsSync(directory))
    .flatMap((directory) => readdirSync(directory).map((name) => `${directory}/${name}`))
  return [`${root}/etc/sysctl.conf`, ...files].some((path) =>
    /^[ \t-]*net.ipv6.conf.[^=\n]+.forwarding\s*=\s*[1-9]/m.test(readTextAtStartup(path)),
  )
}
