// Reads everything about a lab host's network that Skep could change, and runs dnsmasq there.

import type { Test } from 'tap'
import { installMissing } from '../../../scripts/lab/packages.ts'
import type { Daemon } from '../../support/daemon.ts'
import type { Host } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

/** The commands leave out counters, lifetimes and states that change without any program. */
const parts = {
  nftables: 'nft --stateless list ruleset 2>/dev/null',
  iptables: "{ iptables-save; ip6tables-save; } | sed '/^#/d; s/ \\[[0-9:]*\\]$//'",
  links: "ip -o link | cut -d' ' -f2,4,5",
  addresses: "ip -o address | awk '{ print $2, $4 }'",
  routes: 'ip -4 route show table all; ip -6 route show table all',
  rules: 'ip -4 rule; ip -6 rule',
  sockets: "ss -Hlntu | awk '{ print $1, $5 }' | sort",
  sysctls: "sysctl -a -r '^net\\.' 2>/dev/null | grep -v 'nf_conntrack_count\\|tcp_fastopen_key'",
}

/** Returns one line for each item, which starts with its kind. */
export async function readHostNetwork(host: Host): Promise<readonly string[]> {
  const script = Object.entries(parts).map(([kind, line]) => `{ ${line}; } | sed 's/^/${kind}: /'`)
  const lines = (await mustShell(host, script.join('\n'))).split('\n')
  return lines.map((line) => line.replace(/\s+/g, ' '))
}

/** Returns the lines that only one of the two states has, marked with "-" or "+". */
export function differences(
  before: readonly string[],
  after: readonly string[],
): readonly string[] {
  const [had, has] = [new Set(before), new Set(after)]
  return [
    ...before.filter((line) => !has.has(line)).map((line) => `- ${line}`),
    ...after.filter((line) => !had.has(line)).map((line) => `+ ${line}`),
  ]
}

export async function mustShell(host: Host, script: string): Promise<string> {
  const { code, stdout, stderr } = await host.run(['sh', '-ec', script], 60_000)
  if (code !== 0) throw new Error(`${script} on ${host.name} exited with ${code}: ${stderr}`)
  return stdout.trim()
}

export function installDnsmasq(t: Test): Promise<void> {
  const needs = [
    { program: 'dnsmasq', debianPackage: 'dnsmasq-base' },
    { program: 'nft', debianPackage: 'nftables' },
  ]
  return installMissing((line) => t.comment(line), needs)
}

/** Returns the command of a dnsmasq on the wildcard address that gives outside.example this address. */
export function dnsmasqCommand(address: string): readonly string[] {
  return [
    ...['dnsmasq', '--no-daemon', '--conf-file=/dev/null', '--no-resolv', '--no-hosts'],
    ...[`--address=/outside.example/${address}`, '--address=/#/'],
  ]
}

/** Starts dnsmasq on the host. Throws if it exits, as it does if port 53 is taken. */
export async function startDnsmasq(host: Host, address: string): Promise<Daemon> {
  const daemon = host.start(`dnsmasq-${address}`, dnsmasqCommand(address))
  const hasEnded = (): boolean => !daemon.isRunning || daemon.log().includes('started, version')
  await waitFor({ what: 'start of dnsmasq', timeoutMs: 60_000 }, hasEnded)
  if (!daemon.isRunning) throw new Error(`dnsmasq on ${host.name}: ${daemon.log()}`)
  return daemon
}
