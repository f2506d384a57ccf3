// Tests when a manager asks a registry for the manifests of a running task's image.

import t, { type Test } from 'tap'
import { architectureName } from '../../../agent/containers/images/platform.ts'
import type { RegistryClient } from '../../../agent/containers/images/registry/registry-client.ts'
import { ServiceManifests } from '../../../agent/node/service-manifests.ts'
import { CodedError } from '../../../core/base/error.ts'
import { minuteMs } from '../../../core/base/time.ts'
import type { View } from '../../../core/store/view.ts'
import { digestOf } from '../../support/images/image-store.ts'
import { indexOf, makeManifestStore, manifestOf } from '../../support/images/manifests.ts'
import { manualClock } from '../../support/memory-net.ts'

const manifest = manifestOf(Buffer.from('{}'))
const index = indexOf(manifest)
const pinned = `web:1@${digestOf(index)}`

function taskOf(image: string, state = 'running', serviceLabels = {}): object {
  return { nodeId: 'n1', status: { state }, spec: { container: { image } }, serviceLabels }
}

function open(t: Test, tasks: readonly object[], { isInCluster = false } = {}) {
  const [clock, manifests] = [manualClock(), makeManifestStore(t)]
  const state = { requests: [] as string[], isDown: false }
  const client = {
    manifest: async (_from: unknown, digest: string) => {
      state.requests.push(digest)
      const bytes = [index, manifest].find((each) => digestOf(each) === digest)
      if (state.isDown || bytes === undefined) throw new CodedError('unavailable', 'it is down')
      await manifests.add(bytes)
      return { bytes }
    },
  } as unknown as RegistryClient
  const keeper = new ServiceManifests({
    clock,
    log: () => {},
    images: { manifests, registry: async () => client },
    neighbors: { bringManifests: async () => isInCluster },
  })
  const node = { description: { platform: { os: 'linux', architecture: architectureName() } } }
  const view = { all: () => tasks, get: () => node, count: () => 0 } as unknown as View
  const lookAfter = (minutes: number): Promise<void> => {
    clock.advance(minutes * minuteMs)
    return keeper.fetchMissing(view, new AbortController().signal)
  }
  return { state, lookAfter }
}

t.test('missing manifests are fetched once, when the registry is up', async (t) => {
  const { state, lookAfter } = open(t, [taskOf(pinned), taskOf(pinned)])
  state.isDown = true
  await lookAfter(1)
  await lookAfter(1)
  t.equal(state.requests.splice(0).length, 1)
  state.isDown = false
  await lookAfter(10)
  await lookAfter(10_000)
  t.same(state.requests, [index, manifest].map(digestOf))
})

t.test('the registry is not asked without need, or against the pull policy', async (t) => {
  const tasks = [
    taskOf('web:1'),
    taskOf(pinned, 'preparing'),
    taskOf(pinned, 'running', { 'skep.pull': 'never' }),
    taskOf(`localhost/${pinned}`),
  ]
  for (const { state, lookAfter } of [
    open(t, tasks),
    open(t, [taskOf(pinned)], { isInCluster: true }),
  ]) {
    await lookAfter(1)
    t.same(state.requests, [])
  }
})

t.test('Docker Hub is asked for at most 20 images in six hours', async (t) => {
  const tasks = Array.from({ length: 50 }, (_, at) => taskOf(`web@${digestOf(Buffer.of(at))}`))
  const { state, lookAfter } = open(t, tasks)
  await lookAfter(1)
  await lookAfter(359)
  t.equal(state.requests.length, 20)
  await lookAfter(10)
  t.equal(state.requests.length, 40)
})
