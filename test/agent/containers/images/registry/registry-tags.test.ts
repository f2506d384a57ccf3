// Tests from which server a tag list comes. test/agent/image-updates covers the paging.

import t from 'tap'
import { systemClock } from '../../../../../agent/base/clock.ts'
import { RegistryRequests } from '../../../../../agent/containers/images/registry/registry-requests.ts'
import { listTags } from '../../../../../agent/containers/images/registry/registry-tags.ts'
import { startRegistry } from '../../../../support/images/local-registry.ts'

t.test("a mirror's tag list is used only while the registry is unavailable", async (t) => {
  let isDown = false
  const mirror = await startRegistry(t)
  const registry = await startRegistry(t, (_, response) => {
    if (isDown) response.writeHead(503).end()
    return isDown
  })
  mirror.put('/v2/shop/tags/list?n=1000', Buffer.from('{"tags":["1"]}'))
  registry.put('/v2/shop/tags/list?n=1000', Buffer.from('{"tags":["1","2"]}'))
  const requests = new RegistryRequests({
    insecure: [],
    mirrors: [],
    proxies: {},
    clock: { ...systemClock, sleep: async () => {} },
  })
  t.teardown(() => requests.close())
  // Only Docker Hub has mirrors, and a test must not contact it.
  requests.mirrors.of = () => [new URL(`http://${mirror.host}`)]
  const from = { domain: registry.host, path: 'shop' }
  const query = {
    credentials: undefined,
    signal: new AbortController().signal,
    isWanted: () => true,
  }
  t.same(await listTags(requests, from, query), ['1', '2'])
  isDown = true
  t.same(await listTags(requests, from, query), ['1'])
})
