// Tests how the built-in engine describes images in each API version.

import t, { type Test } from 'tap'
import { savedImage } from '../../../support/images/image-store.ts'
import { tarOf } from '../../../support/images/tar.ts'
import { startEngine } from './engine.ts'

/** Starts an engine with the image web:1 and an untagged image, which share their first layer. */
async function startWithImages(t: Test) {
  const { ask } = await startEngine(t)
  const layer = (path: string, bytes: number) => tarOf([{ path, content: Buffer.alloc(bytes) }])
  for (const names of [['web:1'], []]) {
    const layers = [layer('base', 5_000), layer(`own${names.length}`, 100)]
    await ask('POST', '/images/load', savedImage({ layers, names, architecture: 'arm64' }))
  }
  return { ask, get: async (path: string) => JSON.parse((await ask('GET', path)).body) }
}

t.test('an untagged image has placeholder names only before API 1.43', async (t) => {
  const { get } = await startWithImages(t)
  for (const [prefix, RepoTags, RepoDigests, Containers] of [
    ['/v1.42', ['<none>:<none>'], ['<none>@<none>'], -1],
    ['/v1.43', [], [], -1],
    ['', [], [], -1],
    ['/v1.51', [], [], 0],
  ] as const) {
    const [row] = await get(`${prefix}/images/json?filters={"dangling":["true"]}`)
    const found = [row.RepoTags, row.RepoDigests, row.Containers]
    t.strictSame(found, [RepoTags, RepoDigests, Containers], prefix)
  }
})

t.test('disk usage distinguishes shared layers from those of one image', async (t) => {
  const { get } = await startWithImages(t)
  const Images = [0, 1].map(() => ({ Size: 5_100, SharedSize: 5_000 }))
  const old = await get('/system/df')
  t.has(old, { LayersSize: 5_200, Images })
  t.equal(old.ImageUsage, undefined)
  t.has(await get('/images/json?shared-size=1'), Images)
  const ImageUsage = { TotalCount: 2, ActiveCount: 0, TotalSize: 5_200, Reclaimable: 200 }
  t.has(await get('/v1.52/system/df'), { Images, ImageUsage })
  const verbose = await get('/v1.52/system/df?verbose=1&type=image')
  t.strictSame(Object.keys(verbose), ['ImageUsage'])
  t.has(verbose.ImageUsage.Items, Images)
})

t.test('a platform is checked before an image is shown, saved or removed', async (t) => {
  const { ask } = await startWithImages(t)
  for (const [method, path] of [
    ['GET', '/images/web:1/json?platform'],
    ['GET', '/images/web:1/history?platform'],
    ['GET', '/images/get?names=web:1&platform'],
    ['DELETE', '/images/web:1?platforms'],
  ] as const) {
    for (const [platform, status] of [
      ['{"os":"linux","architecture":"amd64"}', 404],
      ['{"os":"windows","architecture":"arm64"}', 400],
      ['linux/arm64', 400],
      ['{"os":"linux","architecture":"arm64","variant":"v8"}', 200],
    ] as const) {
      t.equal((await ask(method, `/v1.52${path}=${platform}`)).status, status, path)
    }
  }
  t.equal((await ask('POST', '/v1.52/images/load?platform={}')).status, 501)
})
