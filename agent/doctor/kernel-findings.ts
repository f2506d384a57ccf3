// Describes what the kernel lacks. A finding names only the parts that are really missing, and its
// level depends on the runtime, because Docker writes its own rules with iptables.

import { missingVipsFinding } from '../../core/object/missing-vips.ts'
import type { Finding, NodeDescription } from '../../core/object/node.ts'
import { lackingFor, type NftPart, type NftUse } from '../../net/linux/nft-parts.ts'

export interface KernelFacts {
  /** The kernel release as uname reports it, such as "6.12.48+deb13-amd64". */
  readonly kernel: string
  /**
   * Where the running kernel's modules are. They are `removed` between a kernel upgrade and the
   * reboot, and `on-host` if this machine is a container.
   */
  readonly modules: 'installed' | 'removed' | 'on-host' | 'none'
  /** The modules without which no container runs, and that are neither present nor loadable. */
  readonly missingModules: readonly string[]
  readonly lacksTap?: boolean
  readonly missingNftParts?: readonly NftPart[]
  readonly runtime: NodeDescription['runtime']
}

/** Returns the findings, with the faults first. */
export function kernelFindings(facts: KernelFacts): readonly Finding[] {
  const { modules, missingModules, missingNftParts = [], lacksTap = false, kernel } = facts
  const all = [...missingModules, ...(lacksTap ? ['tun'] : []), ...missingNftParts]
  if (modules === 'removed' && all.length > 0) {
    const text = `the modules of the running kernel ${kernel} were removed by an upgrade (${all.join(', ')})`
    return [{ level: 'fault', text, remedy: 'reboot' }]
  }
  return [requiredFinding(facts), natFinding(facts), tapFinding(facts), ...nftLimits(facts)].filter(
    (finding) => finding !== undefined,
  )
}

function requiredFinding({ missingModules, modules }: KernelFacts): Finding | undefined {
  if (missingModules.length === 0) return undefined
  const text = `required kernel modules are missing: ${missingModules.join(', ')}`
  const command = `modprobe --all ${missingModules.join(' ')}`
  return {
    level: 'fault',
    text,
    remedy: modules === 'installed' ? command : remedyFor(missingModules, modules),
  }
}

function natFinding({ runtime, missingNftParts = [], modules }: KernelFacts): Finding | undefined {
  const outgoing = lackingFor('masquerade', missingNftParts)
  const incoming = lackingFor('host-ports', missingNftParts)
  const parts = missingNftParts.filter((part) => outgoing.includes(part) || incoming.includes(part))
  if (runtime === 'docker' || parts.length === 0) return undefined
  const losses = [
    ...(outgoing.length > 0 ? ['connect to other machines'] : []),
    ...(incoming.length > 0 ? ['publish ports in host mode'] : []),
  ]
  return {
    level: 'fault',
    text: `containers of the built-in runtime cannot ${losses.join(' or ')}, because ${causeOf(parts)}`,
    remedy: `install Docker, which can use iptables instead, and run the agent with --runtime docker; or ${remedyFor(parts, modules)}`,
  }
}

/** A single node loses nothing, so this is not a fault. The managers report the consequences. */
function tapFinding({ lacksTap, modules }: KernelFacts): Finding | undefined {
  if (lacksTap !== true) return undefined
  return {
    level: 'limit',
    text: 'overlay networks cannot connect this node to other nodes, because /dev/net/tun is not available',
    remedy:
      modules === 'on-host'
        ? 'if the cluster has other nodes, configure the host to pass /dev/net/tun into this container'
        : 'if the cluster has other nodes, run "modprobe tun", or install a kernel that includes tun',
  }
}

function nftLimits({ missingNftParts = [], modules, runtime }: KernelFacts): readonly Finding[] {
  const ifLacking = (
    use: NftUse,
    describe: (cause: string, remedy: string) => Finding,
  ): readonly Finding[] => {
    const parts = lackingFor(use, missingNftParts)
    return parts.length === 0 ? [] : [describe(causeOf(parts), remedyFor(parts, modules))]
  }
  return [
    ...ifLacking('vips', missingVipsFinding),
    ...ifLacking('dnat', (cause, remedy) => ({
      level: 'limit',
      text: `a DNS server cannot listen on port 53 of all addresses beside an overlay network, because ${cause}`,
      remedy: `give that server one address of this machine, or ${remedy}`,
    })),
    ...(runtime === 'docker'
      ? []
      : ifLacking('dnat', (cause, remedy) => ({
          level: 'limit',
          text: `containers get no answer from 127.0.0.11, the address of Docker's DNS server, because ${cause}`,
          remedy: `let them use the name server in their /etc/resolv.conf, or ${remedy}`,
        }))),
    ...ifLacking('client-addresses', (cause, remedy) => ({
      level: 'limit',
      text: `published ports cannot preserve client addresses, because ${cause}`,
      remedy,
    })),
  ]
}

function causeOf(parts: readonly NftPart[]): string {
  return `the kernel lacks ${parts.join(', ')}`
}

/** The kernel has already tried to load these modules, so "modprobe" would not help on this machine. */
function remedyFor(names: readonly string[], modules: KernelFacts['modules']): string {
  const pronoun = names.length === 1 ? names.join() : 'these modules'
  return modules === 'on-host'
    ? `load ${pronoun} on the host of this container`
    : `install a kernel that includes ${pronoun}`
}
