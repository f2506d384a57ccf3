// Tests transfers of image archives over real streams. Neither a node that offers an image
// without sending it nor a node that stops reading may block other transfers.

import { zstdDecompressSync } from 'node:zlib'
import t from 'tap'
import type { LocalImages } from '../../../agent/containers/neighbor-images.ts'
import { readHeader } from '../../../agent/peers/image-streams.ts'
import { createNodeImages, imageKind, type NodeImages } from '../../../agent/peers/node-images.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { parseImage } from '../../../core/spec/image.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'
import { waitFor } from '../../support/wait.ts'
import { connect, type Handle, serve } from './image-links.ts'

const [asker, bad, good] = [1, 2, 3].map(nodeIdOf) as [NodeId, NodeId, NodeId]
const image = parseImage(`web@sha256:${'a'.repeat(64)}`) ?? { domain: '', path: '' }
const { signal } = new AbortController()

function makeNode(
  ownId: NodeId,
  parts: {
    readonly images: Partial<LocalImages>
    readonly others?: ReadonlyMap<NodeId, Handle>
    readonly role?: 'manager'
    readonly clock?: ReturnType<typeof manualClock>
  },
): NodeImages {
  const { images, others = new Map<NodeId, Handle>(), clock = manualClock() } = parts
  return createNodeImages({
    ownId,
    clock,
    log: () => {},
    isConnected: () => false,
    permits: { mayHave: async () => true },
    members: () => [...others.keys()].map((id) => ({ id, role: parts.role ?? 'worker' })),
    images: { layers: () => [], open: async () => undefined, take: async () => {}, ...images },
    streams: {
      open: async (nodeId, { kind, header }) => {
        const handle = others.get(nodeId) ?? (async () => {})
        // Like a released agent, the other node ignores `isByLayer` and sends an archive.
        const known = { ...readHeader(header), isByLayer: false }
        return (await connect(ownId, handle)).openStream(kind, known)
      },
    },
  })
}

t.test(
  'a node that offers an image but does not send it is abandoned and asked last',
  async (t) => {
    const holder = makeNode(good, {
      images: {
        open: async () =>
          (async function* () {
            yield Buffer.from('layers')
          })(),
      },
    })
    const clock = manualClock()
    const asked: NodeId[] = []
    let isHeld = false
    const others = new Map<NodeId, Handle>([
      [
        bad,
        async (_peer, stream) => {
          asked.push(bad)
          await stream.write(Uint8Array.of(1))
          isHeld = true
        },
      ],
      [
        good,
        async (peer, stream) => {
          // Let the bad node respond first.
          await waitFor({ what: 'a quick answer', timeoutMs: 30_000 }, () => isHeld)
          asked.push(good)
          await serve(holder)(peer, stream)
        },
      ],
    ])
    let taken = 0
    const node = makeNode(asker, {
      others,
      clock,
      images: {
        take: async (archive) => {
          for await (const bytes of archive) taken += bytes.length
        },
      },
    })
    const turning = setInterval(() => clock.advance(1_000), 1)
    t.teardown(() => clearInterval(turning))
    t.ok(await node.bring(image, signal))
    t.ok(taken > 0)
    t.equal(asked.filter((id) => id === bad).length, 1)
  },
)

t.test('a worker that stops reading occupies only one transfer slot', async (t) => {
  const endless = async function* (): AsyncGenerator<Uint8Array> {
    for (;;) yield crypto.getRandomValues(new Uint8Array(65_536))
  }
  const short = async function* (): AsyncGenerator<Uint8Array> {
    yield Buffer.from('layers')
  }
  let given = 0
  const holder = makeNode(good, {
    images: { open: async () => (given++ < 6 ? endless() : short()) },
  })
  const header = { image: `web@${image.digest}`, layers: [] }
  const slow = await connect(bad, serve(holder))
  for (let count = 0; count < 6; count++) slow.openStream(imageKind, header)
  await waitFor({ what: 'six requests', timeoutMs: 30_000 }, () => given === 6)
  const stream = (await connect(asker, serve(holder))).openStream(imageKind, header)
  const seen: Uint8Array[] = []
  for await (const bytes of stream) seen.push(bytes)
  t.ok(Buffer.concat(seen).length > 1, 'another node is served')
})

t.test('images that are needed at the same time bring their shared layer once', async (t) => {
  const base = `sha256:${'b'.repeat(64)}`
  const holder = makeNode(good, {
    images: {
      open: async (_image, { without }) =>
        (async function* () {
          yield Buffer.from(without.includes(base) ? 'top' : 'base and top')
        })(),
    },
  })
  const received: string[] = []
  const node = makeNode(asker, {
    others: new Map([[good, serve(holder)]]),
    images: {
      layers: () => (received.length === 0 ? [] : [base]),
      take: async (archive) => {
        received.push(String(zstdDecompressSync(Buffer.concat(await Array.fromAsync(archive)))))
      },
    },
  })
  const brought = ['a', 'b', 'c'].map((path) => node.bring({ ...image, path }, signal))
  t.same(await Promise.all(brought), [true, true, true])
  t.same(received, ['base and top', 'top', 'top'])
})

t.test('a slow manager gets more time to answer the next request for an image', async (t) => {
  const clock = manualClock()
  const answerSlowly: Handle = async (_peer, stream) => {
    clock.advance(6_000)
    if (stream.failure === undefined) await stream.write(Uint8Array.of(1))
  }
  const others = new Map([[good, answerSlowly]])
  const node = makeNode(asker, { images: {}, others, clock, role: 'manager' })
  await t.rejects(node.bring(image, signal), { code: 'unavailable' })
  t.ok(await node.bring(image, signal))
})
