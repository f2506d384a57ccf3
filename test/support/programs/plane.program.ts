// Runs a data plane in a separate process, so that each plane can have its own network namespace.
// The parent controls it with IPC messages, and it exits when the parent exits.

import { readFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { systemClock } from '../../../agent/base/clock.ts'
import type { NetworkId, NodeId } from '../../../core/base/id.ts'
import type { OverlayNode } from '../../../core/dispatch/overlay.ts'
import { startWorker } from '../../../net/base/assets.ts'
import { takeDescriptor } from '../../../net/linux/sockets/socket.ts'
import { openTap } from '../../../net/linux/tap.ts'
import { openDataPlane } from '../../../net/overlay/data-plane.ts'
import type { DataPlane, PlaneEndpoints } from '../../../net/overlay/plane.ts'

/** A command from the parent. Each response carries the number of its command. */
export type PlaneOrder =
  | {
      readonly type: 'open'
      readonly id: string
      readonly keys: { readonly publicKey: Uint8Array; readonly privateKey: Uint8Array }
      readonly hasAes: boolean
      readonly port: number
      readonly listensTcp: boolean
      readonly rekeyMs?: number
    }
  | {
      readonly type: 'network'
      readonly vni: number
      readonly tap: string
      readonly mtu: number
      readonly guarded: readonly string[]
    }
  | { readonly type: 'endpoints'; readonly vni: number; readonly change: PlaneEndpoints }
  | { readonly type: 'nodes'; readonly nodes: readonly OverlayNode[] }
  | { readonly type: 'network-removed'; readonly vni: number }
  | { readonly type: 'stats' }
  | { readonly type: 'usage' }
  | { readonly type: 'close' }

let plane: DataPlane | undefined

async function obey(order: PlaneOrder): Promise<unknown> {
  if (order.type === 'open') return open(order)
  if (order.type === 'usage') return usage()
  if (plane === undefined) throw new Error('the plane is not open')
  switch (order.type) {
    case 'network': {
      const tap = openTap({ name: order.tap, mtu: order.mtu })
      const { vni, mtu, guarded } = order
      plane.addNetwork({ id: `net${vni}` as NetworkId, vni, tap, mtu, guarded })
      return tap.index
    }
    case 'endpoints':
      return plane.setEndpoints(order.vni, order.change)
    case 'nodes':
      return plane.setNodes(order.nodes)
    case 'network-removed':
      return plane.removeNetwork(order.vni)
    case 'stats':
      return plane.stats()
    case 'close':
      return plane.close()
  }
}

async function open(order: Extract<PlaneOrder, { type: 'open' }>): Promise<number> {
  const lines: string[] = []
  plane = await openDataPlane({
    ownId: order.id as NodeId,
    keys: () => order.keys,
    hasAes: order.hasAes,
    listen: { port: order.port },
    ...(order.rekeyMs === undefined ? {} : { rekeyMs: order.rekeyMs }),
    steadyMs: systemClock.steadyMs,
    nowMs: systemClock.nowMs,
    startWorker,
    onFatal: (error) => {
      throw error
    },
    log: (level, event, fields) => {
      lines.push(`${level} ${event} ${JSON.stringify(fields)}`)
      process.stderr.write(`${lines.at(-1)}\n`)
    },
  })
  if (order.listensTcp) listen(plane, order.port)
  return plane.port
}

/** Listens on the node's TCP port and passes every connection to the plane. */
function listen(own: DataPlane, port: number): void {
  createServer({ pauseOnConnect: true }, (socket) => {
    own.adoptTcp(takeDescriptor(socket), new Uint8Array(0))
  }).listen({ port, host: '::' })
}

function usage(): { cpuMs: number; anonymousKb: number; rssKb: number } {
  const { user, system } = process.cpuUsage()
  const status = readFileSync('/proc/self/status', 'utf8')
  const kb = (name: string): number =>
    Number(new RegExp(`${name}:\\s+(\\d+)`).exec(status)?.[1] ?? 0)
  return { cpuMs: (user + system) / 1000, anonymousKb: kb('RssAnon'), rssKb: kb('VmRSS') }
}

process.on('message', ({ number, order }: { number: number; order: PlaneOrder }) => {
  obey(order).then(
    (answer) => process.send?.({ number, answer }),
    (error: unknown) => process.send?.({ number, error: String(error) }),
  )
})
process.on('disconnect', () => process.exit(0))
