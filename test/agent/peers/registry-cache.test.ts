// Tests that a manager pulls images for the boxes of a metered cluster, with real stores, streams and a registry.

import { createHash } from 'node:crypto'
import { gzipSync } from 'node:zlib'
import t, { type Test } from 'tap'
import { systemClock as clock } from '../../../agent/base/clock.ts'
import { createImagePulls } from '../../../agent/containers/image-pulls.ts'
import { imagesToCollect } from '../../../agent/containers/images/image-removal.ts'
import { RegistryClient } from '../../../agent/containers/images/registry/registry-client.ts'
import { storeImages } from '../../../agent/containers/images/store-images.ts'
import { storePulls } from '../../../agent/containers/images/store-pulls.ts'
import { needsImage } from '../../../agent/manager/image-needs.ts'
import { planPull } from '../../../agent/node/pull-plan.ts'
import { createNodeImages, imageKind } from '../../../agent/peers/node-images.ts'
import { CodedError } from '../../../core/base/error.ts'
import { dayMs } from '../../../core/base/time.ts'
import { trafficProfileLabel } from '../../../core/object/traffic-profile.ts'
import { formatImage, parseImage } from '../../../core/spec/image.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { makeStore } from '../../support/images/image-store.ts'
import { startRegistry } from '../../support/images/local-registry.ts'
import { tarOf } from '../../support/images/tar.ts'
import { waitFor } from '../../support/wait.ts'
import { makeTask } from '../containers/task.ts'
import { connect, serve } from './image-links.ts'

const { signal } = new AbortController()
const managerId = nodeIdOf(1)
const log = (): void => {}

async function openFleet(t: Test, profile = 'metered') {
  const state = {
    sentBytes: 0,
    isConnected: true,
    refused: '',
    tasks: [],
    boxes: 0,
    beforeWrite: async (_header, _bytes) => {},
  }
  const registry = await startRegistry(t, ({ url }, response) => {
    if (state.refused === '' || !url.includes(state.refused)) return false
    state.refused = ''
    return response.writeHead(404).end() !== undefined
  })
  const view = {
    cluster: () => ({ spec: { labels: { [trafficProfileLabel]: profile } } }),
    tasksOfNode: (id) => state.tasks.filter(({ nodeId }) => nodeId === id),
    all: () => [],
    count: () => 0,
  }
  // A manager pulls nothing from a loopback address, so its view has another name for the registry.
  const named = (image: string) => parseImage(image.replace(registry.host, 'registry.example'))
  const shared = { clock, log, listenPort: () => undefined, isConnected: () => state.isConnected }
  const members = () => [{ id: managerId, role: 'manager' }]
  const { store: cache } = await makeStore(t)
  const manager = createNodeImages({
    ...shared,
    ownId: managerId,
    members,
    images: storeImages(cache),
    trafficProfile: () => profile,
    permits: { mayHave: async (nodeId, image) => needsImage(view, nodeId, named(image)) },
    planPull: async (nodeId, image) => {
      const plan = planPull(view, nodeId, named(formatImage(image)))
      return (
        plan && { ...plan, earlier: plan.earlier && { ...plan.earlier, domain: registry.host } }
      )
    },
  })
  const addBox = async (pullFor?: string) => {
    const nodeId = nodeIdOf(2 + state.boxes++)
    const mux = await connect(nodeId, (peer, stream) => {
      const write = stream.write.bind(stream)
      stream.write = async (bytes) => {
        await state.beforeWrite(stream.header, bytes)
        state.sentBytes += bytes.length
        return write(bytes)
      }
      return serve(manager)(peer, stream)
    })
    const { store } = await makeStore(t)
    let readBytes = 0
    const open = async (_to, { header }) => {
      const stream = mux.openStream(
        imageKind,
        header.pullFor && pullFor ? { ...header, pullFor } : header,
      )
      const read = stream.read.bind(stream)
      stream.read = async () => {
        const bytes = await read()
        readBytes += bytes?.length ?? 0
        return bytes
      }
      return stream
    }
    const streams = { open }
    const images = storeImages(store)
    const neighbors = createNodeImages({ ...shared, ownId: nodeId, members, images, streams })
    const pulls = createImagePulls({ source: storePulls(store), neighbors, clock, log })
    /** Prepares a task, and returns the architecture and the layers of the image that it would run. */
    const run = async (image: string, given = {}) => {
      const order = state.tasks.length
      const task = makeTask({ image }, { nodeId, createdAtMs: order, ...given })
      const container = { image: formatImage(named(image)) }
      const status = { state: 'running', container: {} }
      state.tasks.push({ ...task, status, spec: { ...task.spec, container } })
      const { name = image } = await pulls.ensure(task, signal)
      return store.find(name)?.document
    }
    return { run, store, neighbors, readBytes: () => readBytes }
  }
  /** Pushes a version for two architectures under the tag `latest`, and returns its pinned name. */
  const release = (version: number, outputLength = 500_000): string => {
    const push = (architecture: string): string => {
      const program = createHash('shake256', { outputLength }).update(architecture)
      const content = Buffer.concat([Buffer.from(`v${version}`), program.digest()])
      const plain = tarOf([{ path: 'app', content, mtime: version }])
      return registry.push('app', 'part', [{ plain, packed: gzipSync(plain) }], architecture)
    }
    const digest = registry.pushIndex('app', 'latest', {
      amd64: push('amd64'),
      arm64: push('arm64'),
    })
    return `${registry.host}/app:latest@${digest}`
  }
  /** Returns the data that the manager has sent, rounded to 100 kB, and the number of requests for blobs. */
  const costOf = async (work: () => Promise<unknown>) => {
    const [sentBytes, requests] = [state.sentBytes, registry.requests.length]
    await work()
    const blobs = registry.requests.slice(requests).filter(({ line }) => line.includes('/blobs/'))
    return { kB: Math.round((state.sentBytes - sentBytes) / 100_000) * 100, blobs: blobs.length }
  }
  return { state, cache, addBox, release, costOf, tag: `${registry.host}/app:latest` }
}

t.test('the manager pulls once for each architecture, and then sends deltas', async (t) => {
  const { addBox, release, costOf, cache } = await openFleet(t)
  const boxes = [await addBox(), await addBox(), await addBox('arm64')]
  const deploy = (image: string) => Promise.all(boxes.map((box) => box.run(image)))
  t.same(await costOf(() => deploy(release(1))), { kB: 1_500, blobs: 4 })
  const second = release(2)
  t.same(await costOf(() => deploy(second)), { kB: 0, blobs: 4 })
  t.same(
    boxes.map(({ store }) => store.find(second.replace(':latest', ''))?.document.architecture),
    ['amd64', 'amd64', 'arm64'],
  )
  t.equal(cache.list().length, 4)
})

t.test('a box uses the registry without a manager, and still gets the next delta', async (t) => {
  const { state, addBox, release, costOf, cache } = await openFleet(t)
  const box = await addBox()
  state.isConnected = false
  t.same(await costOf(() => box.run(release(1))), { kB: 0, blobs: 2 })
  t.same(cache.list(), [])
  state.isConnected = true
  t.same(await costOf(() => box.run(release(2))), { kB: 0, blobs: 4 })
  t.equal(box.store.list().length, 2)
})

t.test("a box asks no manager to pull an image that its site's mirror serves", async (t) => {
  const { store } = await makeStore(t)
  for (const [mirror, name, isAsked] of [
    ['http://192.168.1.5:5000/', 'nginx', false],
    ['http://192.168.1.5:5000/', 'registry.example/app', true],
    ['https://mirror.gcr.io/', 'nginx', true],
  ] as const) {
    const registry = new RegistryClient({ insecure: [], mirrors: [mirror], proxies: {}, clock })
    let askedCount = 0
    const neighbors = createNodeImages({
      clock,
      log,
      members: () => [{ id: managerId, role: 'manager' }],
      isConnected: () => true,
      images: { ...storeImages(store), registry: async () => registry },
      streams: { open: () => Promise.reject(new CodedError('unavailable', `${++askedCount}`)) },
    })
    await neighbors.bring(parseImage(name), signal, { pullFor: 'amd64' })
    t.equal(askedCount > 0, isAsked, `${name} with ${mirror}`)
  }
})

t.test('a box uses the registry after a failure of the manager', async (t) => {
  for (const refused of ['/manifests/', '/blobs/']) {
    const { state, addBox, release, cache } = await openFleet(t)
    state.refused = refused
    t.ok(await (await addBox()).run(release(1)), refused)
    t.same(cache.list(), [])
  }
})

t.test('a box stays with the manager through dropouts, and receives nothing twice', async (t) => {
  const { state, addBox, release, costOf } = await openFleet(t)
  const box = await addBox()
  await box.run(release(1))
  let [sentBytes, dropouts] = [0, 0]
  state.beforeWrite = async ({ held }, { length }) => {
    sentBytes += length
    // The first dropout interrupts the wait for the pull. The others are within one segment.
    if (dropouts === 0 ? length < 70 : !held || sentBytes < 500_000) return
    await waitFor(
      { what: 'the data', timeoutMs: 30_000 },
      () => box.readBytes() === state.sentBytes,
    )
    sentBytes = 0
    dropouts += 1
    throw new CodedError('unavailable', 'the link is down')
  }
  const cost = await costOf(() => box.run(release(2, 1_500_000)))
  t.ok(cost.blobs === 2 && cost.kB < 1_200 && dropouts === 3, `${JSON.stringify(cost)} ${dropouts}`)
})

t.test('a box whose tag has not moved does not make the manager pull', async (t) => {
  const { state, addBox, release, costOf, tag } = await openFleet(t)
  const box = await addBox()
  release(1)
  state.isConnected = false
  await box.run(tag)
  state.isConnected = true
  t.same(await costOf(() => box.run(tag)), { kB: 0, blobs: 0 })
})

t.test('a worker that has the image is asked only after the managers', async (t) => {
  const requests = []
  const neighbors = { bring: async (_image, _signal, { pullFor }) => requests.push(pullFor) < 0 }
  const source = { find: async () => undefined, pull: async () => ({}) }
  const task = makeTask({ image: `app@sha256:${'a'.repeat(64)}` })
  await createImagePulls({ source, neighbors, clock, log }).ensure(task, signal)
  t.same(requests.map(Boolean), [true, false])
})

t.test('a moved tag arrives as a delta, and names the new image on the box', async (t) => {
  const { addBox, release, costOf, cache, tag } = await openFleet(t)
  const box = await addBox()
  release(1)
  const first = await box.run(tag)
  release(2)
  // The box itself fetches only the configuration.
  t.same(await costOf(() => box.run(tag, { specVersion: 4 })), { kB: 0, blobs: 3 })
  t.notSame(box.store.find(tag).document.diffIds, first.diffIds)
  t.equal(cache.find(tag), undefined)
})

t.test('the manager pulls only what a task on a metered link may pull', async (t) => {
  const lan = await openFleet(t, 'lan')
  t.ok(await (await lan.addBox()).run(lan.release(1)))
  const { addBox, release, cache } = await openFleet(t)
  const [image, box, other] = [release(1), await addBox(), await addBox()]
  t.notOk(await box.run(image, { serviceLabels: { 'skep.pull': 'never' } }))
  for (const { neighbors } of [box, other])
    t.notOk(await neighbors.bring(parseImage(image), signal, { pullFor: 'amd64' }))
  t.same([...lan.cache.list(), ...cache.list()], [])
  await (await addBox()).run(image)
  const [{ references }] = cache.list()
  t.notOk(await other.neighbors.bring(parseImage(references[0]), signal))
})

t.test('cached images do not expire, but take at most a quarter of the disk', async (t) => {
  const base = { sizeBytes: 10 }
  const rows = [1, 2, 3, 4].map((id) => {
    return { id, isCached: id < 4, usedAtMs: id, references: [], own: { sizeBytes: 7 } }
  })
  const index = {
    images: new Map(rows.map((row) => [row.id, row])),
    holders: () => [],
    layersOf: ({ own }) => [base, own],
  }
  const space = { totalBytes: 100, freeBytes: 50 }
  const going = imagesToCollect(index, { space, nowMs: 90 * dayMs })
  t.same(
    going.map(({ id }) => id),
    [1, 4],
  )
})
