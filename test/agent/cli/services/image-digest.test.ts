// Tests which image a service gets while its registry is down.

import t from 'tap'
import type { ApiClient } from '../../../../agent/cli/api.ts'
import { resolveImage } from '../../../../agent/cli/services/image-digest.ts'
import { CodedError } from '../../../../core/base/error.ts'

const api = {
  get: () => Promise.reject(new CodedError('unavailable', 'connection refused')),
} as unknown as ApiClient
const running = `reg.test/web:1@sha256:${'a'.repeat(64)}`

async function imageFor(Image: string): Promise<string | undefined> {
  const asked = { TaskTemplate: { ContainerSpec: { Image } } }
  const { spec } = await resolveImage(api, asked, { isResolving: true, auth: '', running })
  return spec.TaskTemplate?.ContainerSpec?.Image
}

t.test('an unchanged tag keeps its digest, and another tag gets none', async (t) => {
  t.equal(await imageFor('reg.test/web:1'), running)
  t.equal(await imageFor('reg.test/web:11'), 'reg.test/web:11')
})

t.test('only an image that has come from a registry causes the warning', async (t) => {
  for (const RepoDigests of [[], [running]]) {
    const get = async (path: string) =>
      path.startsWith('/images/') ? { RepoDigests } : api.get(path)
    const asked = { TaskTemplate: { ContainerSpec: { Image: 'reg.test/web:1' } } }
    const { warnings } = await resolveImage({ get } as ApiClient, asked, {
      isResolving: true,
      auth: '',
    })
    t.equal(warnings.length, RepoDigests.length)
  }
})
