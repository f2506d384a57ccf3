// Tests the transfer of deltas between real image stores, over real streams.

import { createHash } from 'node:crypto'
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { storeImages } from '../../../agent/containers/images/store-images.ts'
import { answers, proofOf } from '../../../agent/peers/image-streams.ts'
import { createNodeImages, imageKind } from '../../../agent/peers/node-images.ts'
import { CodedError } from '../../../core/base/error.ts'
import { parseImage } from '../../../core/spec/image.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { fc } from '../../support/fast-check.ts'
import {
  configOf,
  digestOf,
  inPieces,
  makeStore,
  savedImage,
} from '../../support/images/image-store.ts'
import { tarOf } from '../../support/images/tar.ts'
import { manualClock } from '../../support/memory-net.ts'
import { waitFor } from '../../support/wait.ts'
import { connect, serve } from './image-links.ts'

const { signal } = new AbortController()
const managerId = nodeIdOf(1)
const noise = (seed: string, outputLength: number): Buffer =>
  createHash('shake256', { outputLength }).update(seed).digest()

/** Each version has new timestamps, a renamed bundle with a small change, and `addedBytes` of new data. */
function layerOf(version: number, { programBytes = 2_500_000, addedBytes = 0 } = {}): Uint8Array {
  const program = noise('program', programBytes)
  const members = [
    ...Array.from({ length: 40 }, (_, at) => ({
      path: `lib/${at}.js`,
      content: noise(`${at}`, 3_000),
    })),
    { path: 'empty', content: '' },
    { path: 'link', link: 'empty' },
    { path: `app-1.${version}.bin`, content: Buffer.concat([noise('v', 100 * version), program]) },
    { path: `only-${'abcdefghij'[version]}`, content: noise(`added ${version}`, addedBytes) },
  ]
  return tarOf(members.map((member) => ({ ...member, mtime: 1_000 * version })))
}

async function openFleet(t: Test, { profile = 'metered', role = 'manager' } = {}) {
  const events: string[] = []
  /** `alter` gets each chunk that the manager writes in response to a request for a delta. */
  const link = {
    sentBytes: 0,
    alter: (bytes: Uint8Array): Uint8Array | Promise<Uint8Array> => bytes,
  }
  const add = async (id = nodeIdOf(2)) => {
    const [{ store, directory }, clock] = [await makeStore(t), manualClock()]
    const node = createNodeImages({
      ownId: id,
      clock,
      log: (_level, event) => void events.push(event),
      listenPort: () => undefined,
      isConnected: () => true,
      permits: { mayHave: async () => true },
      members: () => [{ id: managerId, role }],
      trafficProfile: () => profile,
      images: storeImages(store),
      streams: { open: (_to, { header }) => ask(header) },
    })
    const load = (layer: Uint8Array) =>
      store.load(inPieces(savedImage({ layers: [layer], names: [] })), { signal })
    /** Fetches the image, and returns the bytes that this has cost. */
    const bring = async (layer: Uint8Array): Promise<number> => {
      const [id, before] = [digestOf(configOf([layer])), link.sentBytes]
      if (!(await node.bring(parseImage(`localhost/app@${id}`), signal)))
        throw new Error('no image')
      const exported = await store.export(id)
      const archive = Buffer.concat(await Array.fromAsync(exported.layers[0].content()))
      exported.close()
      if (!archive.equals(layer)) throw new Error('the layer is wrong')
      return link.sentBytes - before
    }
    return { node, store, directory, clock, load, bring }
  }
  const manager = await add(managerId)
  const mux = await connect(nodeIdOf(2), (peer, stream) => {
    const write = stream.write.bind(stream)
    stream.write = async (bytes) => {
      const sent = stream.header.layer
        ? await link.alter(bytes, stream.header, stream.signal)
        : bytes
      link.sentBytes += sent.length
      await write(sent)
    }
    return serve(manager.node)(peer, stream)
  })
  const ask = async (header: object) => mux.openStream(imageKind, header)
  return {
    manager,
    add,
    link,
    ask,
    events,
    count: (event) => events.filter((e) => e === event).length,
  }
}

t.test('boxes get only the changes, across a skipped release, from one computation', async (t) => {
  const { manager, add, count } = await openFleet(t)
  const layers = [1, 2, 3].map((version) => layerOf(version))
  for (const layer of layers) await manager.load(layer)
  const boxes = [await add(), await add(), await add()]
  for (const box of boxes) t.ok((await box.bring(layers[0])) > 2_500_000)
  const [late, ...early] = boxes
  const bytes = await Promise.all(early.map((box) => box.bring(layers[2])))
  t.ok(Math.max(...bytes, await late.bring(layers[2])) < 20_000, `${bytes}`)
  t.same([count('image.delta-made'), count('image.delta-unused')], [1, 0])
})

t.test(
  'a larger file with the same path in another image does not displace the base',
  async (t) => {
    const { manager, add } = await openFleet(t)
    const layerWith = (...parts: Buffer[]) =>
      tarOf([{ path: 'app', content: Buffer.concat(parts) }])
    const [program, box] = [noise('program', 200_000), await add()]
    const [old, next] = [layerWith(program), layerWith(program, noise('added', 1_000))]
    const other = layerWith(noise('other', 400_000))
    for (const layer of [old, other]) await Promise.all([manager.load(layer), box.load(layer)])
    await manager.load(next)
    const bytes = await box.bring(next)
    t.ok(bytes < 20_000, `${bytes} bytes`)
  },
)

t.test('an interrupted delta resumes', async (t) => {
  const { manager, add, link } = await openFleet(t)
  const [old, next] = [layerOf(1), layerOf(2, { addedBytes: 4_000_000 })]
  const box = await add()
  await Promise.all([manager.load(old), manager.load(next), box.load(old)])
  link.alter = async (bytes) => {
    if (link.sentBytes < 3_000_000) return bytes
    const storedBytes = () =>
      readdirSync(`${box.directory}/partial`).map(
        (name) => readFileSync(`${box.directory}/partial/${name}`).length,
      )[0]
    await waitFor(
      { what: 'the first segments', timeoutMs: 30_000 },
      () => storedBytes() > 4_000_000,
    )
    throw new CodedError('unavailable', 'the link is down')
  }
  await t.rejects(box.bring(next), { code: 'unavailable' })
  link.alter = (bytes) => bytes
  const bytes = await box.bring(next)
  t.ok(bytes < 2_500_000, `${bytes} bytes`)
})

t.test('without --link metered, only a slow link gets a delta', async (t) => {
  const { manager, add, link, count } = await openFleet(t, { profile: 'lan' })
  const [old, next, fast, slow] = [layerOf(1), layerOf(2), await add(), await add()]
  await Promise.all([manager.load(old), manager.load(next), fast.load(old), slow.load(old)])
  t.ok((await fast.bring(next)) > 2_500_000)
  link.alter = async (bytes, { held }, ended) => {
    if (held !== undefined) return bytes
    slow.clock.advance(2_000)
    await waitFor({ what: 'the end of the request', timeoutMs: 30_000 }, () => ended.aborted)
    return bytes
  }
  t.ok((await slow.bring(next)) < 20_000)
  t.equal(count('image.delta-made'), 1)
})

t.test(
  'a node gets no delta from a worker, or for an image that it cannot prove to have',
  async (t) => {
    const [old, next] = [layerOf(1), layerOf(2)]
    const { manager, add, ask } = await openFleet(t, { role: 'worker' })
    const box = await add()
    await Promise.all([manager.load(old), manager.load(next), box.load(old)])
    t.ok((await box.bring(next)) > 2_500_000)
    const [config, image] = [configOf([old]), `localhost/app@${digestOf(configOf([next]))}`]
    const answerTo = async (proof: string) => {
      const stream = await ask({
        image,
        layer: digestOf(next),
        held: [{ id: digestOf(config), proof }],
      })
      return (await stream.read().finally(() => stream.reset()))?.[0]
    }
    t.equal(await answerTo(digestOf(config).slice(-32)), undefined)
    t.equal(await answerTo(proofOf(config)), answers.delta)
  },
)

t.test(
  'no damage to a delta or to an old file gives a wrong layer, or fails the download',
  async (t) => {
    const { manager, add, link, count } = await openFleet(t)
    const [old, next] = [1, 2].map((version) => layerOf(version, { programBytes: 20_000 }))
    const box = await add()
    await Promise.all([manager.load(old), manager.load(next)])
    const damage = fc.record({
      place: fc.constantFrom('delta', 'lib/7.js', 'app-1.1.bin', '../record'),
      how: fc.constantFrom('flip', 'cut', 'drop'),
      at: fc.nat(1_000_000),
    })
    const damaged = (bytes: Uint8Array, { how, at }): Uint8Array =>
      how === 'flip'
        ? bytes.map((byte, index) => (index === at % bytes.length ? byte ^ (1 << (at % 8)) : byte))
        : bytes.subarray(0, how === 'cut' ? at % bytes.length : 0)
    let wholeCount = 0
    const property = fc.asyncProperty(damage, async (given) => {
      await box.store.prune(() => true)
      const [{ image }] = await box.load(old)
      const path = `${image.layers[0]}/${given.place}`
      const isHit = (bytes: Uint8Array, { held }) =>
        given.place === 'delta' && held && bytes.length > 72
      link.alter = (bytes, header) => (isHit(bytes, header) ? damaged(bytes, given) : bytes)
      if (given.place !== 'delta' && given.how === 'drop') rmSync(path)
      else if (given.place !== 'delta') writeFileSync(path, damaged(readFileSync(path), given))
      if ((await box.bring(next)) > 100_000) wholeCount++
    })
    await fc.assert(property, { numRuns: 40 })
    t.ok(wholeCount > 25, `${wholeCount} downloads fell back`)
    t.equal(count('image.delta-made'), 1)
  },
)
