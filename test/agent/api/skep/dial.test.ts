// Tests the requests that the dial route refuses. test/e2e/network/port-forward.test.ts tests its connections.

import { join } from 'node:path'
import t from 'tap'
import { ApiClient } from '../../../../agent/cli/api.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { startCluster } from '../api.ts'
import { startUpstream } from '../upstream.ts'

t.test('an invalid port, a stopped container and a reused pid are refused', async (t) => {
  const engineSocket = join(scratchDirectory(t), 'engine.sock')
  const engine = await startUpstream(engineSocket, {
    answer: ({ url = '' }, response) => {
      // This process stands for an unrelated process that has received the container's pid.
      const State = { Running: url.includes('reused'), Pid: process.pid }
      response.writeHead(url.includes('missing') ? 404 : 200)
      response.end(JSON.stringify({ Id: 'c'.repeat(64), State }))
    },
  })
  const api = await startCluster({ engineSocket })
  const client = new ApiClient(`unix://${api.socket}`)
  t.teardown(async () => {
    client.close()
    await api.close()
    await engine.close()
  })
  const ports = ['', '0', '65536', '8e1', 'example.test:80']
  const rows = [
    ...ports.map((port) => ['stopped', port, 'bad-request', /invalid port/] as const),
    ['stopped', '80', 'conflict', /is not running/],
    ['missing', '80', 'conflict', /is not running/],
    ['reused', '80', 'conflict', /process \d+ is gone/],
  ] as const
  for (const [id, port, code, message] of rows) {
    const path = `/skep/containers/${id}/dial?port=${port}`
    await t.rejects(client.post(path), { code, message }, path)
    await t.rejects(client.upgrade(path), { code, message }, `${path} with an upgrade`)
  }
})
