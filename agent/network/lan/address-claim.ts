// Finds out whether an address is free on a LAN, and keeps other nodes from taking it until the container
// runs (core/machine/lan-contest.ts). The probes use a temporary macvlan interface, because the parent
// cannot reach this node's own containers. That interface has its own namespace, so no network manager
// sees it, and it vanishes with the agent.

import { present } from '../../../core/base/assert.ts'
import { contestMark, contestRankBytes, mustYield } from '../../../core/machine/lan-contest.ts'
import {
  closeNamespace,
  inNamespace,
  inNewNamespace,
  openOwnNamespace,
} from '../../../net/linux/namespace.ts'
import { NeighborProbe } from '../../../net/linux/neighbors/neighbor-probe.ts'
import { withNetlink } from '../../../net/linux/netlink/netlink.ts'
import { setSysctl } from '../../../net/linux/sysctl.ts'
import type { Clock } from '../../base/clock.ts'

export type AddressClaim =
  | { readonly type: 'held'; readonly release: () => void }
  | { readonly type: 'taken'; readonly user: string }

/** A second of probes also reaches a wireless device that saves power. */
const probing = { count: 8, pauseMs: 125 }

/** Throws the kernel's error, or the reason of the signal. */
export async function claimAddress(
  target: { readonly parent: string; readonly address: string },
  clock: Clock,
  signal: AbortSignal,
): Promise<AddressClaim> {
  const probe = openProbe(target)
  const rank = clock.randomBytes(contestRankBytes)
  let mark = Buffer.from(contestMark('probing', rank))
  let cancel: () => void
  const send = (): void => {
    probe.probeWith(mark)
    cancel = clock.after(probing.pauseMs, send)
  }
  const release = (): void => {
    cancel()
    probe.close()
  }
  send()
  let isHeld = false
  try {
    for (let count = 0; count < probing.count; count++) {
      await clock.sleep(probing.pauseMs, signal)
      const rival = probe
        .receive()
        .find((each) => each.type === 'answer' || mustYield(mark, each.mark))
      if (rival !== undefined)
        return {
          type: 'taken',
          user: rival.type === 'answer' ? `the device ${rival.mac}` : 'another task',
        }
    }
    mark = Buffer.from(contestMark('starting', rank))
    isHeld = true
    return { type: 'held', release }
  } finally {
    if (!isHeld) release()
  }
}

/** The socket is the only reference to the namespace. */
function openProbe({ parent, address }: Parameters<typeof claimAddress>[0]): NeighborProbe {
  const [namespaceFd, name] = [inNewNamespace(openOwnNamespace), 'skep-probe']
  try {
    withNetlink((netlink) => netlink.addMacvlan({ name, parent, namespaceFd }))
    return inNamespace(namespaceFd, () =>
      withNetlink((netlink) => {
        const { index, mac = '' } = present(netlink.link(name), 'the new interface')
        setSysctl(`net/ipv6/conf/${name}/disable_ipv6`, '1')
        netlink.setLink({ index, isUp: true })
        const source = `fe80::${mac.replace(/(..):(..)/g, '$1$2')}`
        return new NeighborProbe({ address, interfaceIndex: index, mac, source })
      }),
    )
  } finally {
    closeNamespace(namespaceFd)
  }
}
