// Tests that an image is not reported as missing if a problem of a node prevented its transfer.

import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { createImagePulls, missingImage } from '../../../agent/containers/image-pulls.ts'
import { createNodeImages } from '../../../agent/peers/node-images.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { makeTask } from './task.ts'

const imageId = `sha256:${'a'.repeat(64)}`
const log = (): void => {}

/** Returns the error of a task whose image is in no registry, while the other node is unreachable. */
async function errorWithout(
  role: 'manager' | 'worker',
  known: { readonly imageId?: string },
  other = { isConnected: false, failures: Infinity },
): Promise<CodedError> {
  const neighbors = createNodeImages({
    ownId: asId<NodeId>('n2'),
    clock: systemClock,
    log,
    isConnected: () => other.isConnected,
    permits: { mayHave: async () => true },
    members: () => [{ id: asId<NodeId>('n1'), role }],
    images: {
      has: async () => false,
      keep: async () => {},
      layers: () => [],
      open: async () => undefined,
      take: async () => {},
    },
    streams: {
      open: () =>
        Promise.reject(new CodedError(other.failures-- > 0 ? 'unavailable' : 'not-found', 'no')),
    },
  })
  const source = {
    find: async () => undefined,
    pull: async () => ({ failure: 'manifest unknown' }),
  }
  const clock = { ...systemClock, sleep: async () => {} }
  const pulls = createImagePulls({ source, neighbors, clock, log })
  const task = { ...makeTask({ image: 'shop:1' }), ...known }
  return missingImage(task, await pulls.ensure(task, new AbortController().signal))
}

t.test('only an unreachable manager excuses a missing image that is known to exist', async (t) => {
  const excused = await errorWithout('manager', { imageId })
  t.equal(excused.message, 'manager n1 is unreachable, and no other node has sent shop:1')
  t.equal(excused.detail['isManagerAway'], true)
  t.match((await errorWithout('manager', {})).message, /^No such image/)
  t.match((await errorWithout('worker', { imageId })).message, /^No such image/)
})

t.test('a task waits for the answer of a busy manager, but not forever', async (t) => {
  for (const [isConnected, failures, isAnswered] of [
    [true, 8, true],
    [true, Infinity, false],
    [false, 8, false],
  ] as const) {
    const { detail } = await errorWithout('manager', { imageId }, { isConnected, failures })
    t.equal(detail['isManagerAway'] !== true, isAnswered)
  }
})
