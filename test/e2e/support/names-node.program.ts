// Runs one node's name service in the network namespace of a lab host, where it can use the host's
// gateways. It reads commands as lines of JSON: {"networks":[...]} sets the state, and
// {"attach":{...}} and {"detach":"ID"} add and remove a container. It replies to each command with
// "done" or an error.
//
//   node names-node.program.ts RESOLV_CONF

import { createInterface } from 'node:readline'
import { type Clock, systemClock } from '../../../agent/base/clock.ts'
import type { ContainerNetworkConfig } from '../../../agent/network/container-dns.ts'
import { applyOverlay, emptyOverlay, type NetworkChange } from '../../../core/dispatch/overlay.ts'
import { serveNames } from '../../support/names.ts'

interface Order {
  readonly networks?: readonly NetworkChange[]
  readonly attach?: ContainerNetworkConfig
  readonly detach?: string
}

/** The agent's retries and its polls of resolv.conf come five times sooner than usual. */
const clock: Clock = {
  ...systemClock,
  after: (ms, callback) => systemClock.after(ms / 5, callback),
}
const services = serveNames(
  {
    log: (level, event, fields) => console.error(level, event, JSON.stringify(fields)),
    resolvConf: process.argv[2] ?? '',
    hasGateways: true,
  },
  clock,
)

async function obey({ networks, attach, detach }: Order): Promise<void> {
  if (networks !== undefined) {
    const change = { networks, removedNetworks: [], nodes: [], removedNodes: [] }
    services.setState(applyOverlay(emptyOverlay, change, true))
  }
  if (attach !== undefined) await services.attach(attach)
  if (detach !== undefined) services.detach(detach)
}

for await (const line of createInterface({ input: process.stdin })) {
  const answer = await obey(JSON.parse(line)).then(
    () => 'done',
    (error: unknown) => String(error),
  )
  console.log(answer)
}
await services.close()
