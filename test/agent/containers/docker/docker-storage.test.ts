// Tests how the anonymous volumes of a slot's previous container are found.

import t from 'tap'
import type { DockerClient } from '../../../../agent/containers/docker/docker-client.ts'
import { findEarlierVolumes } from '../../../../agent/containers/docker/docker-storage.ts'

const name = 'a'.repeat(64)
const Mounts = [{ Name: name, Destination: '/pg/data', Source: '/volumes/a/_data' }]

/** Docker's list shows the previous container as running, whatever its real state is. */
function find(isRunning: boolean): ReturnType<typeof findEarlierVolumes> {
  const listed = [
    { Id: 'new', State: 'created' },
    { Id: 'old', State: 'running', Mounts },
  ]
  const call = async ({ path }: { readonly path: string }): Promise<unknown> =>
    path === '/containers/json' ? listed : { State: { Running: isRunning }, Mounts }
  const client = { call } as unknown as DockerClient
  return findEarlierVolumes(
    client,
    { containerId: 'new', labels: {} },
    new AbortController().signal,
  )
}

t.test('a container that has just stopped is found although the list is outdated', async (t) => {
  t.same(await find(false), [{ name, target: '/pg/data', directory: '/volumes/a/_data' }])
})

t.test('the volumes of a running container are left alone', async (t) => {
  t.same(await find(true), [])
})
