// Finds the published ports and container traffic that the host's firewall blocks, and the VPN traffic
// that Skep's rules block, for the node's description.

import { CodedError } from '../../core/base/error.ts'
import { minuteMs } from '../../core/base/time.ts'
import { blockedPortsFinding } from '../../core/object/blocked-ports.ts'
import type { Finding } from '../../core/object/node.ts'
import type { PortReport } from '../../core/object/port-report.ts'
import { formatNames } from '../../core/status/wording.ts'
import { hasNftFor } from '../../net/linux/features.ts'
import { isDroppedByLegacyPolicy } from '../../net/linux/legacy-iptables.ts'
import { readSysctl } from '../../net/linux/sysctl.ts'
import { hasDroppedVpnTraffic } from '../firewall/forwarding.ts'
import { findClosedPorts } from '../firewall/other-firewalls.ts'

/** A large rule set is slow to read, so it is read rarely while it blocks nothing. */
const keptMs = { open: 5 * minuteMs, blocked: 20_000 }
/** More ports than this are opened in a loop. */
const commandsMax = 3
/** The managers cut a remedy after 1,024 characters, and the loop's body needs some of them. */
const portListCharactersMax = 700

const droppedVpnFinding: Finding = {
  level: 'fault',
  text: 'a VPN sends packets through this machine, but Skep drops them, because it enabled IP forwarding only for containers',
  remedy:
    'if this machine should route that traffic, run "sysctl -w net.ipv4.ip_forward=1" (for IPv6, net.ipv6.conf.all.forwarding=1), and add that setting to /etc/sysctl.d; otherwise correct the routes of the VPN, and run "agent restart"',
}

const legacyPolicyFinding: Finding = {
  level: 'fault',
  text: 'the FORWARD policy of iptables-legacy drops packets, and no rule allows the containers on skep0',
  remedy:
    'run "iptables-legacy -I FORWARD -i skep0 -j ACCEPT; iptables-legacy -I FORWARD -o skep0 -j ACCEPT", and save these rules',
}

/** Returns the ports that need a firewall rule, because other machines could reach them here. */
export function exposedPorts(reports: readonly PortReport[]): readonly number[] {
  const exposed = reports.filter(
    ({ hostAddress = '', isAddressMissing }) =>
      !isAddressMissing && !/^(127\.|::1$)/.test(hostAddress),
  )
  return [...new Set(exposed.map(({ port }) => port))]
}

/** Returns a function that gives the finding, if any. Without `isFresh`, it may repeat a recent result. */
export function watchFirewall(
  reports: () => readonly PortReport[],
  steadyMs: () => number,
): (isFresh: boolean) => readonly Finding[] {
  let last: { key: string; untilMs: number; findings: readonly Finding[] } = {
    key: '',
    untilMs: 0,
    findings: [],
  }
  return (isFresh) => {
    const ports = exposedPorts(reports())
    const key = ports.join()
    if (!isFresh && key === last.key && steadyMs() < last.untilMs) return last.findings
    const findings = findingsOf(ports) ?? last.findings
    last = { key, findings, untilMs: steadyMs() + keptMs[findings.length > 0 ? 'blocked' : 'open'] }
    return findings
  }
}

/** Returns undefined if the rules cannot be read. */
function findingsOf(ports: readonly number[]): readonly Finding[] | undefined {
  if (!hasNftFor('tables')) return []
  try {
    const closed = ports.length === 0 ? [] : findClosedPorts(ports)
    const names = formatNames(closed.map(({ port }) => `${port}`))
    const hasBridge = readSysctl('net/ipv4/conf/skep0/forwarding') === '1'
    return [
      ...(closed.length === 0 ? [] : [blockedPortsFinding(names, commandForAll(closed))]),
      ...(hasDroppedVpnTraffic() ? [droppedVpnFinding] : []),
      ...(hasBridge && isDroppedByLegacyPolicy('skep0') ? [legacyPolicyFinding] : []),
    ]
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  }
}

/** Returns one shell command that opens all ports, or that says how many ports it leaves out. */
export function commandForAll(closed: ReturnType<typeof findClosedPorts>): string {
  const [first] = closed
  if (first === undefined || closed.length <= commandsMax) {
    return closed.map(({ command }) => command).join('; ')
  }
  const words: string[] = []
  let leftCount = closed.length
  for (const { from, to } of rangesOf(closed.map(({ port }) => port))) {
    if (words.join(' ').length >= portListCharactersMax) break
    words.push(to - from > 1 ? `$(seq ${from} ${to})` : [...new Set([from, to])].join(' '))
    leftCount -= to - from + 1
  }
  // The commands differ only in their port.
  const body = first.command.replaceAll(new RegExp(`(?<=[ =])${first.port}\\b`, 'g'), '$port')
  const rest = leftCount === 0 ? '' : ` # "agent status" then shows a command for ${leftCount} more`
  return `for port in ${words.join(' ')}; do ${body}; done${rest}`
}

function rangesOf(ports: readonly number[]): readonly { from: number; to: number }[] {
  const ranges: { from: number; to: number }[] = []
  for (const port of ports.toSorted((a, b) => a - b)) {
    const last = ranges.at(-1)
    if (last?.to === port - 1) last.to = port
    else ranges.push({ from: port, to: port })
  }
  return ranges
}
