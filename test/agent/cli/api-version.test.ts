// Tests the API version of a command's requests while the agent behind its socket is replaced.

import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { compareVersions } from '../../../agent/base/api-version.ts'
import { ApiClient } from '../../../agent/cli/api.ts'

t.test('a command continues with an older API version after a rollback of the agent', async (t) => {
  let offered = '1.52'
  const requests: string[] = []
  const server = createServer(({ method, url = '' }, response) => {
    requests.push(`${method} ${url}`)
    const isTooNew = compareVersions(/^\/v([\d.]+)/.exec(url)?.[1] ?? offered, offered) > 0
    const status = isTooNew || url.endsWith('/wrong') ? 400 : 200
    response.writeHead(status, { 'Api-Version': offered, 'Skep-Version': '0.3.0' }).end('{}')
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const api = new ApiClient(`tcp://127.0.0.1:${(server.address() as AddressInfo).port}`)
  t.teardown(() => {
    api.close()
    server.close()
  })
  await api.get('/info')
  offered = '1.46'
  await api.post('/swarm/update', { body: {} })
  await t.rejects(api.post('/wrong'), { code: 'bad-request' })
  t.same(requests, [
    'GET /v1.50/info',
    'POST /v1.50/swarm/update',
    'POST /v1.46/swarm/update',
    'POST /v1.46/wrong',
  ])
})
