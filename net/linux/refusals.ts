// Estimates how many clients the network namespace of a process has refused because nothing listens
// on their port. The counters come from /proc/PID/net/snmp (RFC 1213), in pairs of lines:
//
//   Udp: InDatagrams NoPorts ...
//   Udp: 12 3 ...

import { readTextIfAny } from './kernel-files.ts'

/**
 * Returns undefined if the process has exited. TCP has no counter for refusals, so its result is
 * the number of sent resets that no opened or aborted connection explains. That number can decrease.
 */
export function readRefusals(pid: number): Readonly<Record<'tcp' | 'udp', number>> | undefined {
  const rows = readTextIfAny(`/proc/${pid}/net/snmp`)
    .split('\n')
    .map((line) => line.split(' '))
  const counter = (group: string, name: string): number => {
    const [names, values] = rows.filter(([label]) => label === `${group}:`)
    return Number(values?.[names?.indexOf(name) ?? -1])
  }
  const explained = ['ActiveOpens', 'PassiveOpens', 'EstabResets'].reduce(
    (sum, name) => sum + counter('Tcp', name),
    0,
  )
  const [tcp, udp] = [counter('Tcp', 'OutRsts') - explained, counter('Udp', 'NoPorts')]
  return Number.isNaN(tcp + udp) ? undefined : { tcp, udp }
}
