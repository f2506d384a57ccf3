// Corrects the reason of a failed port if Skep itself has the conflicting socket. The traffic
// process cannot see who owns a socket, and assumes another program.

import { formatIp } from '../../core/base/address.ts'
import type { PortReport } from '../../core/object/port-report.ts'
import { addressesOverlap, withAddress } from '../../core/object/service.ts'
import { dnsPort } from '../../net/dns/redirect.ts'
import { hasNftFor } from '../../net/linux/features.ts'
import {
  type ListeningSocket,
  listeningSockets,
  unconnectedUdpSockets,
} from '../../net/linux/netlink/listening-sockets.ts'
import { findSocketHolders, type PortHolder } from '../../net/linux/port-holder.ts'
import { trafficName } from './mailbox.ts'

type Report = PortReport & { readonly isOfHosts?: boolean }

export class PortConflicts {
  /** The holders of the last conflicting sockets, by inode. Finding them is slow. */
  #holders: ReadonlyMap<string, PortHolder | undefined> = new Map()

  explain<T extends Report>(reports: readonly T[]): readonly T[] {
    if (!reports.some(hasFailed)) return reports
    const byPort = (all: readonly ListeningSocket[] = []): Map<number, ListeningSocket[]> =>
      Map.groupBy(all, ({ port }) => port)
    const sockets = {
      tcp: byPort(listeningSockets('self')),
      udp: byPort(unconnectedUdpSockets(process.pid)),
      sctp: byPort(),
    }
    const conflicting = reports.map((report) =>
      (hasFailed(report) ? (sockets[report.protocol].get(report.port) ?? []) : [])
        .filter((socket) => overlaps(socket, report.hostAddress))
        .map(({ inode }) => inode),
    )
    const inodes = conflicting.flat()
    if (inodes.some((inode) => !this.#holders.has(inode))) {
      const found = findSocketHolders(inodes)
      this.#holders = new Map(inodes.map((inode) => [inode, found.get(inode)]))
    }
    return reports.map((report, at) => {
      const holders = (conflicting[at] ?? []).flatMap((inode) => this.#holders.get(inode) ?? [])
      const [reason] = holders.flatMap((holder) => explainHolder(report, holder) ?? [])
      return reason === undefined ? report : { ...report, reason }
    })
  }
}

function hasFailed({ state, isAddressMissing }: Report): boolean {
  return state === 'failed' && isAddressMissing !== true
}

function overlaps({ ip, isIp6Only }: ListeningSocket, hostAddress: string | undefined): boolean {
  const isDualStack = ip.version === 6 && ip.value === 0n && isIp6Only !== true
  return isDualStack || addressesOverlap(formatIp(ip), hostAddress)
}

/** Returns undefined for a process that belongs neither to Skep nor to Docker. */
function explainHolder(report: Report, { pid, name }: PortHolder): string | undefined {
  const port = `port ${withAddress(report.hostAddress, report.port)}/${report.protocol}`
  const other = report.isOfHosts === true ? '' : ', or publish another port'
  if (pid === process.pid || name === trafficName) {
    const remedy =
      report.port === dnsPort && !hasNftFor('dnat')
        ? 'the kernel lacks NAT in nf_tables, so publish the port on one address of the node'
        : `move the agent's --listen-addr or --metrics-addr if it has this port${other}`
    return `${port} is in use by Skep itself on this node (process ${pid}): ${remedy}; the agent retries every second`
  }
  // Docker also holds the ports of containers itself, if its proxies are disabled.
  if (name === 'dockerd')
    return `${port} waits for Docker Swarm or a container to release it: remove the service or container that publishes it from Docker${other}; the agent retries every second`
  // The built-in runtime's launchers and Docker's proxies reserve the ports of containers.
  if (name !== 'launcher' && name !== 'docker-proxy') return undefined
  return `${port} is in use by a container on this node that publishes it directly (find it with "agent container ls"): remove that container's port${other}; the agent retries every second`
}
