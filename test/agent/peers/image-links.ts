// Connects the image services of nodes through real streams in memory.

import t from 'tap'
import { imageKind, type NodeImages } from '../../../agent/peers/node-images.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { Mux, muxLimits } from '../../../net/wire/mux.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { type MemoryLink, manualClock, memoryLinks } from '../../support/memory-net.ts'

function makeMux(link: MemoryLink, isDialer: boolean, onStream: (stream: MuxStream) => void): Mux {
  const mux = new Mux({
    link,
    isDialer,
    timers: manualClock(),
    hello: { versionMin: 1, versionMax: 1, agentVersion: 'test', features: [], ...muxLimits },
    handlers: {
      onMessage: () => {},
      onRequest: async () => null,
      onStream,
      onOpen: () => {},
      onLeave: () => {},
      onClose: () => {},
      onFault: (error) => t.fail(String(error)),
    },
  })
  mux.start()
  return mux
}

export type Handle = (peer: MemberPeer, stream: MuxStream) => Promise<void>

/** Returns a connection from a node to a peer that handles its streams with `handle`. */
export async function connect(from: NodeId, handle: Handle): Promise<Mux> {
  const links = memoryLinks()
  const peer = { nodeId: from, role: 'worker', host: '127.0.0.1' } as MemberPeer
  makeMux(
    links[0],
    false,
    (stream) =>
      void handle(peer, stream).catch((error) =>
        stream.reset(error instanceof CodedError ? error : undefined),
      ),
  )
  const mux = makeMux(links[1], true, () => {})
  const moving = setInterval(() => {
    for (const link of links) while (link.deliver());
  }, 0)
  t.teardown(() => clearInterval(moving))
  await mux.opened()
  return mux
}

export const serve = ({ handlers }: NodeImages): Handle => {
  const row = handlers.streams[imageKind]
  return async (peer, stream) => await row?.handle(peer, stream)
}
