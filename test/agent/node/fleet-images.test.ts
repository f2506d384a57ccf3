// Tests that a manager's image store keeps the builds that the boxes of a fleet need.

import t from 'tap'
import { storeImages } from '../../../agent/containers/images/store-images.ts'
import { createServiceImages } from '../../../agent/node/service-images.ts'
import { only, Shops, shop } from '../../core/stack/support/shops.ts'
import { inPieces, makeStore, savedImage } from '../../support/images/image-store.ts'
import { manualClock } from '../../support/memory-net.ts'

t.test('only a forced removal deletes a build that a fleet deploys', async (t) => {
  const { store } = await makeStore(t)
  const names = ['held:1', 'pilot:1', 'unused:1']
  for (const name of names) {
    const archive = savedImage({ layers: [], names: [name], config: { Cmd: [name] } })
    await store.load(inPieces(archive), { signal: new AbortController().signal })
  }
  const stored = () => names.filter((name) => store.find(name))
  const build = (name: string) => ({
    ...shop(1),
    web: { ...shop(1).web, imageId: store.find(name).id },
  })
  const fleet = new Shops().settle(build('held:1')).settle(build('pilot:1'), { only })
  const parts = createServiceImages({
    clock: manualClock(),
    view: () => fleet.cluster.view,
    images: storeImages(store),
  })
  t.teardown(parts.close)
  parts.start()

  await store.prune(() => true)
  t.same(stored(), ['held:1', 'pilot:1'], 'a prune keeps the images that a service names')
  for (const name of stored())
    await t.rejects(store.remove(name, { isForced: false }), /stack shop deploys this image/)
  await store.tag('pilot:1', 'pilot:next')
  await t.resolves(store.remove('pilot:next', { isForced: false }), 'a second name can be removed')
  fleet.promote().run(30)
  await store.remove('held:1', { isForced: false })
  await store.remove('pilot:1', { isForced: true })
  t.same(stored(), [])
})
