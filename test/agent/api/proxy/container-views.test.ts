// Tests the cases of inspection that test/e2e/api/differential does not produce.

import { join } from 'node:path'
import t, { type Test } from 'tap'
import { scratchDirectory } from '../../../support/scratch.ts'
import { startCluster } from '../api.ts'
import { startUpstream } from '../upstream.ts'

/** Creates the overlay `proxy`, and inspects a container for which the engine returns this text. */
async function inspect(t: Test, textOf: (id: string) => string) {
  const engineSocket = join(scratchDirectory(t), 'engine.sock')
  let id = ''
  const upstream = await startUpstream(engineSocket, {
    answer: ({ url = '' }, response) => {
      response.end(url.includes('/containers/') ? textOf(id) : '[]')
    },
  })
  const api = await startCluster({ engineSocket })
  t.teardown(async () => {
    await api.close()
    await upstream.close()
  })
  id = (await api.json('POST', '/networks/create', { Name: 'proxy', Driver: 'overlay' })).Id
  return { id, body: (await api.ask('GET', '/containers/web/json')).body }
}

const container = (network: string, Labels: object): string =>
  JSON.stringify({
    Config: { Labels },
    NetworkSettings: { Networks: { [network]: { NetworkID: 'gone' } } },
  })

t.test('a finished task shows its overlay after the helper network has been removed', async (t) => {
  const { id, body } = await inspect(t, (id) =>
    container(`proxy.${id.slice(0, 10)}`, { 'skep.node': 'n1' }),
  )
  t.same(JSON.parse(body).NetworkSettings.Networks, { proxy: { NetworkID: id } })
})

t.test("a task of Docker's Swarm is not shown on an overlay of the same name", async (t) => {
  const { body } = await inspect(t, () => container('proxy', { 'com.docker.swarm.task.id': 'a' }))
  t.same(JSON.parse(body).NetworkSettings.Networks, { proxy: { NetworkID: 'gone' } })
})

t.test('a 64-bit limit keeps all of its digits', async (t) => {
  const text = '{"HostConfig":{"Ulimits":[{"Hard":9223372036854775807}]}}'
  t.equal((await inspect(t, () => text)).body, `${text}\n`)
})
