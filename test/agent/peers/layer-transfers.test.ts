// Tests the transfer of single layers over real streams and files, with image stores in memory.

import { randomBytes } from 'node:crypto'
import { readdirSync, readFileSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { PartialLayer, removeOldPartials } from '../../../agent/containers/images/partial-layer.ts'
import type { LocalImages } from '../../../agent/containers/neighbor-images.ts'
import { answers, readHeader, send } from '../../../agent/peers/image-streams.ts'
import { createNodeImages, imageKind } from '../../../agent/peers/node-images.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { DownloadCount } from '../../../core/object/image-download.ts'
import { formatImage } from '../../../core/spec/image.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { configOf, digestOf, inPieces } from '../../support/images/image-store.ts'
import { makeManifestStore } from '../../support/images/manifests.ts'
import { manualClock } from '../../support/memory-net.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'
import { connect, type Handle, serve } from './image-links.ts'

const layer = randomBytes(3_000_000)
const diffId = digestOf(layer)
const source = configOf([layer])
const image = { domain: 'localhost', path: 'web', digest: digestOf(source) }
const { signal } = new AbortController()
const until = (what: string, check: () => boolean) => waitFor({ what, timeoutMs: 30_000 }, check)

/** Returns the store of a node that has the image. */
function holding(content = () => inPieces(layer), config = source): Partial<LocalImages> {
  const layers = [{ diffId, archiveBytes: layer.length, content }]
  return {
    has: async () => true,
    export: async () => ({ source: config, layers, hasManifest: false, close: () => {} }),
  }
}

/** Returns a cluster of workers, which records the requests for layers. */
function makeCluster(t: Test) {
  const handles = new Map<NodeId, Handle>()
  const managers = new Set<NodeId>()
  const requests: { from: NodeId; to: NodeId; offset: number | undefined }[] = []
  const add = (images: Partial<LocalImages> = {}) => {
    const id = nodeIdOf(handles.size + 1)
    const [directory, clock] = [scratchDirectory(t), manualClock()]
    const manifests = makeManifestStore(t)
    const received: string[] = []
    const counts: DownloadCount[] = []
    const assemble: LocalImages['assemble'] = async (_source, { download }) => {
      for (const { path } of (await download([diffId], { directory })).values()) {
        received.push(digestOf(readFileSync(path)))
      }
    }
    const node = createNodeImages({
      ownId: id,
      clock,
      log: () => {},
      listenPort: () => 2377,
      isConnected: () => false,
      permits: { mayHave: async () => true },
      members: () =>
        [...handles.keys()].map((each) => ({
          id: each,
          role: managers.has(each) ? 'manager' : 'worker',
        })),
      images: {
        manifests,
        has: async () => false,
        layers: () => [],
        assemble,
        ...images,
      } as LocalImages,
      streams: {
        open: async (to, { kind, header }) => {
          const { layer: wanted, offset } = readHeader(header)
          if (wanted !== undefined) requests.push({ from: id, to, offset })
          return (await connect(id, handles.get(to) ?? (async () => {}))).openStream(kind, header)
        },
      },
    })
    handles.set(id, serve(node))
    const bring = (isFromManagers = false) =>
      node.bring(image, signal, { isFromManagers, onDownload: (count) => counts.push(count) })
    const doneBytes = (): number => counts.at(-1)?.doneBytes ?? 0
    return { id, directory, clock, received, counts, bring, doneBytes }
  }
  return { handles, managers, requests, add }
}

/** Starts a transfer whose origin pauses in the middle of the layer until `resume` is called. */
async function startChain(t: Test) {
  const cluster = makeCluster(t)
  const { promise: resumed, resolve: resume } = Promise.withResolvers<void>()
  let readCount = 0
  const origin = cluster.add(
    holding(async function* () {
      const isFirst = ++readCount === 1
      yield layer.subarray(0, 1_000_000)
      if (isFirst) await resumed
      yield layer.subarray(1_000_000)
    }),
  )
  const first = cluster.add()
  const brought = first.bring()
  await until('the start of the layer', () => first.doneBytes() > 0)
  const finish = (): Promise<boolean> => {
    resume()
    return brought
  }
  return { ...cluster, origin, first, finish, readCount: () => readCount }
}

t.test('nodes pass on a layer while it arrives, so that the origin sends it once', async (t) => {
  const { add, first, finish, readCount } = await startChain(t)
  const [second, third] = [add(), add()]
  const brought = []
  for (const node of [second, third]) {
    brought.push(node.bring())
    await until('data from a relay', () => node.doneBytes() > 0)
  }
  t.same(await Promise.all([finish(), ...brought]), [true, true, true])
  t.equal(readCount(), 1)
  const totalBytes = layer.length
  t.match(second.counts.at(-1), { source: first.id, doneBytes: totalBytes, totalBytes })
  t.match(third.counts.at(-1), { source: second.id })
  t.same([first.received, second.received, third.received], [[diffId], [diffId], [diffId]])
  t.same(readdirSync(third.directory), [])
})

for (const [what, data] of [
  ['other data', randomBytes(layer.length)],
  ['too much data', Buffer.alloc(2 * layer.length)],
] as const) {
  t.test(`a layer comes from the origin if a relay sends ${what}`, async (t) => {
    const { add, handles, origin, first, finish } = await startChain(t)
    handles.set(first.id, async (_peer, stream) => {
      if (readHeader(stream.header).layer === undefined) return stream.end()
      await stream.write(Uint8Array.of(answers.data))
      await send(inPieces(data), stream)
      stream.end()
    })
    const second = add()
    t.ok(await second.bring())
    t.same(second.received, [diffId])
    t.same([...new Set(second.counts.map((count) => count.source))], [first.id, origin.id])
    await finish()
  })
}

t.test('a node leaves a slow relay and gets the remainder from the origin', async (t) => {
  const { add, requests, origin, finish } = await startChain(t)
  const second = add()
  const brought = second.bring()
  await until('data from the relay', () => second.doneBytes() > 0)
  const turning = setInterval(
    () => requests.at(-1)?.to === origin.id || second.clock.advance(4_000),
    10,
  )
  t.teardown(() => clearInterval(turning))
  t.ok(await brought)
  t.equal(requests.at(-1)?.to, origin.id)
  t.ok(Number(requests.at(-1)?.offset) > 0)
  await finish()
})

t.test('an interrupted transfer resumes within the layer from another node', async (t) => {
  const { add, requests } = makeCluster(t)
  const node = add()
  add(
    holding(async function* () {
      yield layer.subarray(0, 2_000_000)
      await until('a part of the layer', () => node.doneBytes() > 1_000_000)
      throw new CodedError('unavailable', 'the node has failed')
    }),
  )
  t.notOk(await node.bring())
  const { size } = statSync(`${node.directory}/${diffId.slice(7)}.node`)
  t.ok(size > 1_000_000)
  const other = add(holding())
  const count = requests.length
  t.ok(await node.bring())
  t.same(node.received, [diffId])
  t.ok(requests.slice(count).every(({ offset = 0 }) => offset >= size))
  t.equal(requests.at(-1)?.to, other.id)
})

t.test('a damaged or oversized partial layer is downloaded again', async (t) => {
  for (const sizeBytes of [1_000, layer.length, layer.length + 1]) {
    const { add } = makeCluster(t)
    add(holding())
    const node = add()
    writeFileSync(`${node.directory}/${diffId.slice(7)}.node`, Buffer.alloc(sizeBytes))
    t.ok(await node.bring())
    t.same(node.received, [diffId])
  }
})

t.test('a worker can substitute neither the configuration nor a layer', async (t) => {
  const stores = [
    holding(undefined, configOf([layer], { Cmd: ['other'] })),
    holding(() => inPieces(Buffer.alloc(layer.length))),
  ]
  for (const store of stores) {
    const { add } = makeCluster(t)
    add(store)
    const node = add()
    t.notOk(await node.bring())
    t.same(node.received, [])
  }
})

t.test('a node sends only the layers of the image that the request names', async (t) => {
  const { handles, first, origin, finish } = await startChain(t)
  const read = async (to: NodeId, header: object): Promise<unknown[]> => {
    const mux = await connect(nodeIdOf(9), handles.get(to) ?? (async () => {}))
    return Array.fromAsync(mux.openStream(imageKind, header)).catch(() => [])
  }
  const foreign = `sha256:${'c'.repeat(64)}`
  t.same(await read(origin.id, { image: formatImage(image), layer: foreign }), [])
  t.same(await read(first.id, { image: 'localhost/other:1', layer: diffId }), [])
  await finish()
})

t.test('a node without space for an export sends the image as an archive', async (t) => {
  const { add } = makeCluster(t)
  add({
    has: async () => true,
    export: () => Promise.reject(new CodedError('disk-full', 'no space')),
    open: async () => inPieces(layer),
  })
  let takenBytes = 0
  const node = add({
    take: async (archive) => {
      for await (const bytes of archive) takenBytes += bytes.length
    },
  })
  t.ok(await node.bring())
  t.ok(takenBytes >= layer.length)
})

t.test('only partial layers that have not been written for a while are removed', async (t) => {
  const directory = scratchDirectory(t)
  for (const name of ['old', 'new']) writeFileSync(`${directory}/${name}`, name)
  utimesSync(`${directory}/old`, 1_000, 1_000)
  t.ok(await removeOldPartials(directory, 2_000_000))
  t.notOk(await removeOldPartials(directory, 2_000_000))
  t.same(readdirSync(directory), ['new'])
})

t.test('the partial layer of a transfer in progress is not removed', async (t) => {
  const directory = scratchDirectory(t)
  const partial = new PartialLayer(directory, { diffId, sizeBytes: layer.length })
  await partial.open()
  t.notOk(await removeOldPartials(directory, Infinity))
  partial.close()
  t.ok(await removeOldPartials(directory, Infinity))
})

t.test('a node that fetches from managers asks no worker and follows no relay', async (t) => {
  const { add, managers, requests, origin, finish } = await startChain(t)
  const box = add()
  t.notOk(await box.bring(true))
  managers.add(origin.id)
  t.ok(await box.bring(true))
  t.same(
    requests.filter(({ from }) => from === box.id).map(({ to }) => to),
    [origin.id],
  )
  await finish()
})

t.test('nodes that have stopped reading do not keep an image from another node', async (t) => {
  const { add, handles } = makeCluster(t)
  let readCount = 0
  const origin = add(
    holding(() => {
      readCount++
      return inPieces(layer)
    }),
  )
  for (const number of [11, 12, 13]) {
    const link = await connect(nodeIdOf(number), handles.get(origin.id) as Handle)
    link.openStream(imageKind, { image: formatImage(image), layer: diffId })
  }
  await until('three transfers', () => readCount === 3)
  const node = add()
  const brought = node.bring()
  await until('the layer', () => {
    origin.clock.advance(100)
    return node.received.length > 0
  })
  t.ok(await brought)
})
