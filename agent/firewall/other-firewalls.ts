// Other firewalls: ufw, firewalld, and rules that people have written. A packet passes only if no chain at its
// hook drops it, whatever our own tables say.
//
//   forward   containers must pass: where a chain drops what it does not know, our bridges are accepted in front,
//             as Docker does it in iptables' FORWARD. Who may come to them is said in a table of our own. Firewalld
//             is asked to let them pass (firewalld.ts).
//   input     is the owner's: what is closed is named, with the command that opens it.

import { CodedError } from '../../core/base/error.ts'
import type { PortRange } from '../../net/linux/netlink/nft-foreign.ts'
import { inputInterface, outputInterface, verdict } from '../../net/linux/netlink/nft-match.ts'
import { Nftables, type NftBaseChain, type NftTable } from '../../net/linux/netlink/nftables.ts'
import { hasErrno } from '../../net/native/ffi.ts'
import { firewalldTable } from './firewalld.ts'

/** By it we find our rules among those of others; `iptables -S` and `nft list ruleset` show it. */
const comment = 'skep'
/** Our own, and those of firewalld, which is asked instead. */
const knownTables = /^(skep-|s[kt]-|firewalld)/

/**
 * Accepts what comes from these bridges and goes to them, in each chain that would drop it, and no longer what
 * was accepted before.
 */
export function acceptForwarded(bridges: readonly string[]): void {
  withNftables((nftables) => {
    const matches = bridges.flatMap((name) => [inputInterface(name), outputInterface(name)])
    for (const { family, table, chain } of strictChains(nftables, 'forward')) {
      const where = { family, table, chain }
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
        // A table may belong to one program alone.
        if (!(error instanceof CodedError)) throw error
      }
    }
  })
}

/** Which chains drop what is forwarded, and how many rules of ours each has: changes when one was written anew. */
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

/** What opens these ports of this host, where it has a firewall that names none of them: sentences. */
export function closedPorts(ports: readonly number[]): readonly string[] {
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
      .map((port) => {
        const command = open(port)
        return `no rule of this host's firewall names port ${port}: if others do not reach it, "${command}" opens it`
      })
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
  // It could not read its own table any more with a rule of nft's.
  const rule = (port: number, protocol: string): string =>
    `iptables -I INPUT -p ${protocol} --dport ${port} -j ACCEPT`
  return (port) => `${rule(port, 'tcp')}; ${rule(port, 'udp')}`
}

/**
 * Chains of others at this hook that refuse what none of their rules knows: by their policy, or by a last rule for
 * all, as RHEL's iptables service has it.
 */
function strictChains(nftables: Nftables, hook: 'forward' | 'input'): readonly NftBaseChain[] {
  const refusesAll = (chain: NftBaseChain): boolean =>
    nftables.foreignRules(chain).some(({ isRefusal, isForAll }) => isRefusal && isForAll)
  return nftables
    .baseChains()
    .filter((chain) => chain.hook === hook && !knownTables.test(chain.table))
    .filter(({ family }) => ['ip', 'ip6', 'inet'].includes(family))
    .filter((chain) => chain.policy === 'drop' || refusesAll(chain))
}

/** Ports that rules of the table ask for, and do not refuse. */
function namedPorts(nftables: Nftables, table: NftTable): readonly PortRange[] {
  const portsIn = (set: string): readonly PortRange[] => {
    try {
      return nftables.portsIn(table, set)
    } catch (error) {
      // Its owner is just writing them anew.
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
