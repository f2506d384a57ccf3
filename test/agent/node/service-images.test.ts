// Tests that managers keep and fetch the images that services use and that are in no registry.

import t from 'tap'
import { createServiceImages } from '../../../agent/node/service-images.ts'
import type { View } from '../../../core/store/view.ts'
import { makeManifestStore } from '../../support/images/manifests.ts'
import { manualClock } from '../../support/memory-net.ts'
import { waitFor } from '../../support/wait.ts'

const idOf = (digit: string): string => `sha256:${digit.repeat(64)}`

t.test('images that services and their previous specs use are fetched and kept', async (t) => {
  const clock = manualClock()
  let services: readonly object[] = []
  let labels: Readonly<Record<string, string>> = {}
  let [isManager, isOpen] = [true, true]
  const here = new Set([idOf('1')])
  const asked: string[] = []
  const errors: unknown[] = []
  let kept: ReadonlySet<string> | undefined
  const parts = createServiceImages({
    clock,
    log: (level, _event, fields) => level === 'error' && errors.push(fields?.['reason']),
    isManager: () => isManager,
    view: () =>
      isOpen
        ? {
            all: ((kind: string) => (kind === 'service' ? services : [])) as unknown as View['all'],
            cluster: (() => ({ spec: { labels } })) as unknown as View['cluster'],
          }
        : undefined,
    images: {
      manifests: makeManifestStore(t),
      has: async ({ digest = '' }) => here.has(digest),
      keep: async (ids) => {
        kept = ids
      },
    },
    neighbors: {
      bring: async ({ path, tag, digest = '' }) => {
        asked.push(`${path}:${tag}`)
        if (digest !== idOf('3')) here.add(digest)
        return here.has(digest)
      },
    },
  })
  t.teardown(parts.close)
  parts.start()
  const look = async (): Promise<void> => {
    kept = undefined
    await waitFor({ what: 'a look', timeoutMs: 30_000 }, () => {
      clock.advance(60_000)
      return kept !== undefined
    })
    // The remaining work only awaits promises, so one event loop iteration is enough.
    await new Promise((resolve) => setImmediate(resolve))
  }

  services = [{ imageIds: { 'web:1': idOf('1'), 'web:2': idOf('2') } }, {}]
  await look()
  t.strictSame([...(kept ?? [])], [idOf('1'), idOf('2')])
  t.strictSame(asked, ['library/web:2'], 'an image that is present is not fetched')

  services = [{ imageIds: { 'web:2': idOf('2'), 'gone:1': idOf('3') } }]
  await look()
  await look()
  t.strictSame(
    asked,
    ['library/web:2', 'library/gone:1'],
    'an unavailable image is not requested every minute',
  )

  labels = { 'skep.link': 'metered' }
  services = [{ imageIds: { 'web:4': idOf('4') } }]
  await look()
  t.strictSame([...(kept ?? [])], [idOf('4')])
  t.equal(asked.length, 2, 'nothing is fetched on a metered link')

  services = [{ imageIds: { 'web:4': idOf('5') }, earlierImageIds: { '0 web:4': idOf('4') } }]
  await look()
  t.same(kept, new Set([idOf('5'), idOf('4')]), 'the build that a rollback restores is kept')

  t.strictSame(errors, [], 'an image that this manager has never had is not reported')
  here.add(idOf('5'))
  await look()
  here.delete(idOf('5'))
  await look()
  t.strictSame(errors, ['web:4'], 'an image that a prune has deleted is reported')
  here.add(idOf('5'))
  await look()
  t.equal(errors.length, 1)

  isOpen = false
  kept = undefined
  clock.advance(60_000)
  await new Promise((resolve) => setImmediate(resolve))
  t.equal(kept, undefined, 'a locked manager cannot see services, so it releases no images')
  isManager = false
  await look()
  t.equal(kept?.size, 0)
})
