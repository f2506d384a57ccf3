// Handles other firewalls on the host: ufw, firewalld and the administrator's own rules. Any chain
// at a netfilter hook can drop a packet, even if Skep's own tables accept that packet.
//
// In each forward chain that drops unknown traffic, Skep inserts rules that accept traffic on
// Skep's bridges, as Docker does in iptables' FORWARD chain. Skep's own table still restricts that
// traffic. Firewalld is handled separately in firewalld.ts. Input chains are never modified. Skep
// only reports closed ports, with a command that opens them.

import { CodedError } from '../../core/base/error.ts'
import type { PortRange } from '../../net/linux/netlink/nft-foreign.ts'
import { inputInterface, outputInterface, verdict } from '../../net/linux/netlink/nft-match.ts'
import { Nftables, type NftBaseChain, type NftTable } from '../../net/linux/netlink/nftables.ts'
import { hasErrno } from '../../net/native/ffi.ts'
import { firewalldTable } from './firewalld.ts'

/**
 * The comment that marks Skep's rules in other tables. It appears in `iptables -S` and `nft list
 * ruleset`.
 */
const comment = 'skep'
/**
 * Matches the tables to skip. These are Skep's own tables, and firewalld's table, which is
 * configured through firewall-cmd.
 */
const knownTables = /^(skep-|s[kt]-|firewalld)/

/**
 * Adds rules that accept traffic from and to these bridges. The rules go into every chain that
 * would drop the traffic. Skep's earlier rules are removed, also from chains that no longer drop it.
 */
export function acceptForwarded(bridges: readonly string[]): void {
  withNftables((nftables) => {
    const all = bridges.flatMap((name) => [inputInterface(name), outputInterface(name)])
    for (const found of foreignChains(nftables, 'forward')) {
      const where = { family: found.family, table: found.table, chain: found.chain }
      const matches = isStrict(nftables, found) ? all : []
      const old = nftables.rules(where).filter((rule) => rule.comment === comment)
      try {
        nftables.run([
          ...old.map(({ handle }) => ({ type: 'delete-rule' as const, ...where, handle })),
          ...matches.map((match) => ({
            type: 'add-rule' as const,
            ...where,
            comment,
            isFirst: true,
            expressions: [...match, verdict('accept')],
          })),
        ])
      } catch (error) {
        // Ignore the error, because the program that owns the nftables table may have locked it
        // against changes.
        if (!(error instanceof CodedError)) throw error
      }
    }
  })
}

/**
 * Summarizes the chains that drop forwarded traffic and the number of Skep's rules in each. The
 * text changes when another program rewrites a chain.
 */
export function describeForwarding(): string {
  return withNftables((nftables) =>
    strictChains(nftables, 'forward')
      .map(({ family, table, chain }) => {
        const rules = nftables.rules({ family, table, chain })
        return `${family} ${table} ${chain} ${rules.filter((rule) => rule.comment === comment).length}`
      })
      .join(),
  )
}

/**
 * Returns a warning for each port that the host's firewall does not appear to allow, with a command
 * that opens the port.
 */
export function closedPorts(ports: readonly number[]): readonly string[] {
  return findClosedPorts(ports).map(
    ({ port, command }) =>
      `this host's firewall has no rule that allows port ${port}; if the port is unreachable, open it with "${command}"`,
  )
}

export function findClosedPorts(
  ports: readonly number[],
): readonly { readonly port: number; readonly command: string }[] {
  return withNftables((nftables) => {
    const tables = nftables.tables()
    const hasFirewalld = tables.some(({ table }) => table === firewalldTable.table)
    const strict = strictChains(nftables, 'input')
    const [first] = strict
    if (first === undefined && !hasFirewalld) return []
    const named = [...strict, ...(hasFirewalld ? [firewalldTable] : [])].flatMap(
      ({ family, table }) => namedPorts(nftables, { family, table }),
    )
    const open = hasFirewalld ? byFirewalld : commandFor(nftables, strict)
    return [...new Set(ports)]
      .filter((port) => !named.some(([from, to]) => from <= port && port <= to))
      .map((port) => ({ port, command: open(port) }))
  })
}

type Command = (port: number) => string

const byFirewalld: Command = (port) =>
  `firewall-cmd --permanent --add-port=${port}/tcp --add-port=${port}/udp; firewall-cmd --reload`

function commandFor(nftables: Nftables, [first, ...more]: readonly NftBaseChain[]): Command {
  if (first === undefined) return () => ''
  const isUfw = [first, ...more].some((chain) => nftables.chains(chain).includes('ufw-user-input'))
  if (isUfw) return (port) => `ufw allow ${port}`
  const { family, table, chain } = first
  if (chain !== 'INPUT') {
    return (port) => `nft insert rule ${family} ${table} ${chain} th dport ${port} accept`
  }
  // Suggest an iptables command here instead of an nft command. If nft adds a rule to a table that
  // iptables manages, iptables can no longer read that table.
  const rule = (port: number, protocol: string): string =>
    `iptables -I INPUT -p ${protocol} --dport ${port} -j ACCEPT`
  return (port) => `${rule(port, 'tcp')}; ${rule(port, 'udp')}`
}

/** Returns the chains of other programs at this netfilter hook. */
function foreignChains(nftables: Nftables, hook: 'forward' | 'input'): readonly NftBaseChain[] {
  return nftables
    .baseChains()
    .filter((chain) => chain.hook === hook && !knownTables.test(chain.table))
    .filter(({ family }) => ['ip', 'ip6', 'inet'].includes(family))
}

function strictChains(nftables: Nftables, hook: 'forward' | 'input'): readonly NftBaseChain[] {
  return foreignChains(nftables, hook).filter((chain) => isStrict(nftables, chain))
}

/**
 * Reports whether a chain rejects every packet that is not explicitly accepted, either through its
 * policy or with a final catch-all rule. RHEL's iptables service uses such a rule.
 */
function isStrict(nftables: Nftables, chain: NftBaseChain): boolean {
  if (chain.policy === 'drop') return true
  return nftables.foreignRules(chain).some(({ isRefusal, isForAll }) => isRefusal && isForAll)
}

/** Returns the ports that are named in the table's rules, except in rules that reject traffic. */
function namedPorts(nftables: Nftables, table: NftTable): readonly PortRange[] {
  const portsIn = (set: string): readonly PortRange[] => {
    try {
      return nftables.portsIn(table, set)
    } catch (error) {
      // An nftables set can be missing briefly while the program that owns it rewrites its rules.
      if (hasErrno(error, 'ENOENT')) return []
      throw error
    }
  }
  return nftables
    .foreignRules(table)
    .filter(({ isRefusal }) => !isRefusal)
    .flatMap(({ ports, portSets }) => [...ports, ...portSets.flatMap(portsIn)])
}

function withNftables<T>(act: (nftables: Nftables) => T): T {
  const nftables = new Nftables()
  try {
    return act(nftables)
  } finally {
    nftables.close()
  }
}
