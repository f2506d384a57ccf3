// Tests that a failure to read an image is reported to the requesting node and has no other effect.

import t from 'tap'
import { createNodeImages, imageKind } from '../../../agent/peers/node-images.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'

const gone = Object.assign(new Error('ENOENT: no such file'), { code: 'ENOENT' })

async function* broken(): AsyncIterable<Uint8Array> {
  yield Buffer.from('half')
  throw gone
}

t.test(
  'an image that disappears while it is being opened or sent is reported as unavailable',
  async (t) => {
    const opened = [async () => broken(), () => Promise.reject(gone)]
    for (const open of opened) {
      const { handlers } = createNodeImages({
        ownId: asId<NodeId>('own'),
        streams: { open: () => Promise.reject(new Error('nobody is asked')) },
        members: () => [],
        images: { layers: () => [], open, take: async () => undefined },
        clock: { after: () => () => undefined, steadyMs: () => 0 },
        log: () => undefined,
        isConnected: () => false,
        permits: { mayHave: async () => true },
      })
      const stream = {
        header: { image: 'web:1', layers: [] },
        signal: new AbortController().signal,
        write: async () => undefined,
        end: () => undefined,
      }
      const answer = handlers.streams[imageKind]?.handle(
        {} as MemberPeer,
        stream as unknown as MuxStream,
      )
      await t.rejects(answer ?? Promise.resolve(), { code: 'unavailable', message: /ENOENT/ })
    }
  },
)
