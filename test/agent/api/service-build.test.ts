// Tests the warning about a registry's image that hides an image which a user has supplied.

import t from 'tap'
import { startCluster } from './api.ts'
import { startUpstream } from './upstream.ts'

t.test("a new service is warned if a registry's image hides a pushed one", async (t) => {
  const [engineSocket, Id] = [`\0skep-builds-${process.pid}`, `sha256:${'a'.repeat(64)}`]
  const engine = await startUpstream(engineSocket, {
    answer: ({ url = '' }, response) =>
      response.end(JSON.stringify({ Id, RepoDigests: url.includes('pulled') ? [Id] : [] })),
  })
  const api = await startCluster({ engineSocket })
  t.teardown(() => Promise.all([api.close(), engine.close()]))
  const create = async (Name: string): Promise<unknown> => {
    const TaskTemplate = { ContainerSpec: { Image: `${Name}:1@${Id}` } }
    return (await api.json('POST', '/services/create', { Name, TaskTemplate })).Warnings
  }
  t.match(await create('pushed'), ['The image pushed:1 comes from its registry'])
  t.equal(await create('pulled'), undefined)
})
