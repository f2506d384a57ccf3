// Tests that an image with a registry's digest is accepted from another node only with manifests that
// lead from that digest to the image.

import t, { type Test } from 'tap'
import type { LocalImages } from '../../../agent/containers/neighbor-images.ts'
import { readHeader } from '../../../agent/peers/image-streams.ts'
import { createNodeImages } from '../../../agent/peers/node-images.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { configOf, digestOf } from '../../support/images/image-store.ts'
import { indexOf, makeManifestStore, manifestOf } from '../../support/images/manifests.ts'
import { manualClock } from '../../support/memory-net.ts'
import { connect, type Handle, serve } from './image-links.ts'

const [config, wrong] = [configOf([]), configOf([], { Cmd: ['other'] })]
const foreign = configOf([], {}, 's390x')
const manifest = manifestOf(config)
const index = indexOf(manifest, manifestOf(foreign))
const image = { domain: 'docker.io', path: 'library/web', digest: digestOf(index) }

interface NodePlan {
  readonly role: 'manager' | 'worker'
  /** The configuration of the image that the node offers. */
  readonly source?: Uint8Array
  /** The manifests that the node sends with the image. */
  readonly sent?: readonly Uint8Array[]
  readonly stored?: readonly Uint8Array[]
  /** Whether the node ignores requests for manifests, as release 0.3.0 does. */
  readonly isReleased?: boolean
}

/** Lets a worker fetch the image from these nodes. */
async function bringFrom(t: Test, plans: readonly NodePlan[]) {
  const members = plans.map((plan, at) => ({ ...plan, id: nodeIdOf(at + 2) }))
  const handles = new Map<NodeId, Handle>()
  const open = (ownId: NodeId, images: Partial<LocalImages>) =>
    createNodeImages({
      ownId,
      clock: manualClock(),
      log: () => {},
      listenPort: () => undefined,
      isConnected: () => false,
      permits: { mayHave: async () => true },
      members: () => members,
      images: { layers: () => [], ...images } as LocalImages,
      streams: {
        open: async (to, { kind, header }) => {
          const { manifestsFor: _, ...released } = readHeader(header)
          const known = members.find(({ id }) => id === to)?.isReleased ? released : header
          return (await connect(ownId, handles.get(to) ?? (async () => {}))).openStream(kind, known)
        },
      },
    })
  for (const { id, source, sent = [], stored = [] } of members) {
    const manifests = makeManifestStore(t)
    for (const bytes of stored) await manifests.add(bytes)
    const exported = source && {
      source,
      layers: [],
      hasManifest: false,
      manifests: sent,
      close: () => {},
    }
    handles.set(
      id,
      serve(
        open(id, {
          manifests,
          has: async () => source !== undefined,
          export: async () => exported,
        }),
      ),
    )
  }
  const manifests = makeManifestStore(t)
  const [added, failures]: [string[], string[]] = [[], []]
  const assemble = async (source: Uint8Array): Promise<void> => void added.push(digestOf(source))
  const node = open(nodeIdOf(1), { manifests, assemble })
  await node.bring(image, new AbortController().signal, { onFailure: (why) => failures.push(why) })
  return { added, failures, chain: await manifests.follow(image.digest) }
}

const accepted: Readonly<Record<string, readonly NodePlan[]>> = {
  'a worker that sends the manifests': [
    { role: 'worker', source: config, sent: [index, manifest] },
  ],
  'a released worker, if another node has the manifests': [
    { role: 'manager', stored: [index] },
    { role: 'worker', source: config, isReleased: true },
    { role: 'worker', stored: [index, manifest] },
  ],
  'the second worker, if the first sends another image': [
    { role: 'worker', source: wrong, sent: [index, manifestOf(wrong)] },
    { role: 'worker', source: config, sent: [index, manifest] },
  ],
}
for (const [from, plans] of Object.entries(accepted)) {
  t.test(`the image and its proof arrive from ${from}`, async (t) => {
    const { added, chain } = await bringFrom(t, plans)
    t.same(added, [digestOf(config)])
    t.equal(chain.type, 'complete')
  })
}

t.test('a manager needs no manifests', async (t) => {
  t.same((await bringFrom(t, [{ role: 'manager', source: config }])).added, [digestOf(config)])
})

const unproved = /failed: no node has the manifest that proves its digest$/
const refused: Readonly<Record<string, readonly [NodePlan, RegExp]>> = {
  'has no manifests': [{ role: 'worker', source: config, isReleased: true }, unproved],
  'forges the manifest': [
    { role: 'worker', source: wrong, sent: [index, manifestOf(wrong)] },
    unproved,
  ],
  'forges the index': [
    { role: 'worker', source: wrong, sent: [indexOf(manifestOf(wrong)), manifestOf(wrong)] },
    unproved,
  ],
  'sends another image with the true manifests': [
    { role: 'worker', source: wrong, sent: [index, manifest] },
    /it sent sha256:\w+ instead of the requested image$/,
  ],
  'is a manager and contradicts the manifests': [
    { role: 'manager', source: wrong, sent: [index, manifest] },
    /instead of the requested image$/,
  ],
  'has the image for another architecture': [
    { role: 'manager', source: foreign, sent: [index, manifestOf(foreign)] },
    /its image is for s390x$/,
  ],
}
for (const [what, [plan, reason]] of Object.entries(refused)) {
  t.test(`the copy is refused with a reason if the node ${what}`, async (t) => {
    const { added, failures } = await bringFrom(t, [plan])
    t.same(added, [])
    t.match(failures, [reason])
  })
}
