// Connects two multiplexers in one process.

import t, { type Test } from 'tap'
import { Mux, muxLimits } from '../../net/wire/mux.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { type MemoryLink, manualClock, memoryLinks } from './memory-net.ts'

function makeMux(link: MemoryLink, isDialer: boolean, onStream: (stream: MuxStream) => void): Mux {
  const mux = new Mux({
    link,
    isDialer,
    timers: manualClock(),
    hello: { versionMin: 1, versionMax: 1, agentVersion: 'test', features: [], ...muxLimits },
    handlers: {
      onOpen: () => {},
      onMessage: () => {},
      onRequest: async () => null,
      onStream,
      onLeave: () => {},
      onClose: () => {},
      onFault: (error) => t.fail(String(error)),
    },
  })
  mux.start()
  return mux
}

/** Connects two nodes. Streams that the first node opens are passed to `onStream` on the second. */
export async function twoNodes(t: Test, onStream: (stream: MuxStream) => void): Promise<Mux> {
  const links = memoryLinks()
  makeMux(links[1], false, onStream)
  const mux = makeMux(links[0], true, () => {})
  const moving = setInterval(() => {
    for (const link of links) link.deliver()
  }, 0)
  t.teardown(() => clearInterval(moving))
  await mux.opened()
  return mux
}
