// Tests when images are pulled, with a manual clock and a fake registry.

import t from 'tap'
import { type Clock, systemClock } from '../../../agent/base/clock.ts'
import {
  createImagePulls,
  type ImagePulls,
  missingImage,
} from '../../../agent/containers/image-pulls.ts'
import { namesFor } from '../../../agent/containers/neighbor-images.ts'
import type { PullResult } from '../../../agent/containers/pull-source.ts'
import { formatImage } from '../../../core/spec/image.ts'
import { makeTask } from './task.ts'

const signal = AbortSignal.timeout(110_000)
const id = `sha256:${'a'.repeat(64)}`
const otherId = `sha256:${'b'.repeat(64)}`

interface Fixture {
  readonly pulls: ImagePulls
  /** Maps the name or ID of each local image to its ID. */
  readonly here: Map<string, string>
  /** Maps the name or ID of each image on other nodes to its ID. */
  readonly elsewhere: Map<string, string>
  readonly pulled: string[]
  answer: (signal: AbortSignal) => Promise<PullResult>
  nowMs: number
  /** If true, the wait for a registry's response times out immediately. */
  isLate: boolean
}

function fixture(): Fixture {
  const here = new Map<string, string>()
  const elsewhere = new Map<string, string>()
  const pulled: string[] = []
  const clock: Clock = {
    ...systemClock,
    steadyMs: () => made.nowMs,
    sleep: () => (made.isLate ? Promise.resolve() : new Promise(() => {})),
  }
  const pulls = createImagePulls({
    clock,
    log: () => {},
    source: {
      find: async (image) => {
        const name = image.digest ?? formatImage(image)
        const found = here.get(name)
        return found === undefined ? undefined : { name, id: found }
      },
      pull: async ({ image }, { signal }) => {
        pulled.push(formatImage(image))
        return await made.answer(signal)
      },
    },
    neighbors: {
      bring: async (image, _signal, { isFromManagers }) => {
        if (isFromManagers) return false
        const name = image.digest ?? formatImage(image)
        const found = elsewhere.get(name)
        if (found === undefined) return false
        for (const each of [name, ...namesFor(image, found)]) here.set(each, found)
        return true
      },
    },
  })
  const made: Fixture = {
    pulls,
    here,
    elsewhere,
    pulled,
    nowMs: 1_000,
    isLate: false,
    answer: async () => ({}),
  }
  return made
}

const failed = async (): Promise<PullResult> => ({ failure: 'no such host', isUnreachable: true })

t.test('a tag is pulled even if the image is present', async (t) => {
  const { pulls, here, pulled } = fixture()
  here.set('web:1', id)
  t.same(await pulls.ensure(makeTask({ image: 'web:1' }), signal), {})
  t.same(pulled, ['web:1'])
})

t.test('an image that is named by digest is not pulled if it is present', async (t) => {
  const { pulls, here, pulled } = fixture()
  here.set(id, id)
  t.same(await pulls.ensure(makeTask({ image: `web:1@${id}` }), signal), { name: id })
  t.same(pulled, [])
})

t.test('a service cannot give a tag to an image of its choice', async (t) => {
  const { pulls, here, elsewhere } = fixture()
  elsewhere.set(id, id)
  t.same(await pulls.ensure(makeTask({ image: `web:1@${id}` }), signal), { name: id })
  t.same([...here.keys()], [id])
})

t.test("a service's pull policy decides when the registry is queried", async (t) => {
  const labelled = (policy: string) =>
    makeTask({ image: 'web:1' }, { serviceLabels: { 'skep.pull': policy } })
  for (const policy of ['missing', 'never']) {
    const made = fixture()
    made.here.set('web:1', id)
    t.same(await made.pulls.ensure(labelled(policy), signal), {}, `${policy}: the image is present`)
    t.same(made.pulled, [])
  }
  const made = fixture()
  await made.pulls.ensure(labelled('missing'), signal)
  t.same(made.pulled, ['web:1'], 'missing: the image is absent')
  const other = fixture()
  t.match(await other.pulls.ensure(labelled('never'), signal), {
    failure: /^No such image: web:1: no node has the image/,
  })
  other.elsewhere.set('web:1', id)
  t.same(await other.pulls.ensure(labelled('never'), signal), { name: 'web:1' })
  t.same(other.pulled, [])
})

t.test('no registry is asked for a "localhost/" image that the cluster has', async (t) => {
  const image = 'localhost/db:1'
  const { pulls, here, elsewhere, pulled } = fixture()
  const task = makeTask({ image }, { imageId: id })
  elsewhere.set(id, id)
  t.same(await pulls.ensure(task, signal), { name: id }, 'another node has the image')
  here.set(image, id)
  t.same(await pulls.ensure(task, signal), {}, 'this node has the image')
  t.same(pulled, [])
  await pulls.ensure({ ...task, serviceLabels: { 'skep.pull': 'always' } }, signal)
  await pulls.ensure(makeTask({ image: 'localhost:5000/db:1' }, { imageId: id }), signal)
  t.same(pulled, [image, 'localhost:5000/db:1'], 'a real registry can still be used')
})

t.test("a response of the node's web proxy is not reported as a registry's", async (t) => {
  const said = 'no service in this cluster has the host name localhost'
  for (const failure of [
    `manifest for localhost/db:1 not found: ${said}`,
    `error parsing HTTP 404 response body: invalid character 'o' in literal null: "${said}\\n"`,
  ]) {
    t.equal(
      missingImage(makeTask({ image: 'localhost/db:1' }), { failure }).message,
      'No such image: localhost/db:1: no registry is running on localhost; check the name, or run agent image push localhost/db:1',
    )
  }
})

t.test('tasks that need the same image share one pull', async (t) => {
  const { pulls, pulled } = fixture()
  const tasks = [1, 2, 3].map(() => makeTask({ image: 'web:1' }))
  await Promise.all(tasks.map((task) => pulls.ensure(task, signal)))
  t.equal(pulled.length, 1)
})

t.test('an unreachable registry is skipped for a minute', async (t) => {
  const made = fixture()
  made.here.set('web:1', id)
  made.answer = failed
  const task = makeTask({ image: 'web:1' }, { imageId: id })
  for (const nowMs of [1_000, 60_000]) {
    made.nowMs = nowMs
    t.match(await made.pulls.ensure(task, signal), { failure: String })
  }
  t.equal(made.pulled.length, 1)
  made.nowMs = 61_000
  await made.pulls.ensure(task, signal)
  t.equal(made.pulled.length, 2)
})

t.test('an unresponsive registry does not block a task whose image is present', async (t) => {
  const made = fixture()
  made.here.set('web:1', id)
  made.answer = () => new Promise(() => {})
  made.isLate = true
  const task = makeTask({ image: 'web:1' }, { imageId: id })
  t.same(await made.pulls.ensure(task, signal), {
    failure: 'docker.io did not respond within 3 seconds',
  })
})

t.test('later tasks wait longer for a registry that has responded late', async (t) => {
  const made = fixture()
  made.here.set('web:1', id)
  made.isLate = true
  const task = makeTask({ image: 'web:1' }, { imageId: id })
  const late = Promise.withResolvers<PullResult>()
  made.answer = () => late.promise
  t.match(await made.pulls.ensure(task, signal), { failure: /within 3 seconds/ })
  made.nowMs += 8_000
  late.resolve({})
  await new Promise(setImmediate)
  made.answer = () => new Promise(() => {})
  t.match(await made.pulls.ensure(task, signal), { failure: /within 16 seconds/ })
  made.nowMs += 60_000
  t.match(await made.pulls.ensure(task, signal), { failure: /within 3 seconds/ })
})

t.test('an unresponsive registry is awaited only if no node has the image', async (t) => {
  const made = fixture()
  const task = makeTask({ image: 'web:1' }, { imageId: id })
  made.isLate = true
  made.answer = () => new Promise((resolve) => setImmediate(resolve, {}))
  t.same(await made.pulls.ensure(task, signal), {})
  made.elsewhere.set(id, id)
  t.same(await made.pulls.ensure(task, signal), { name: id })
})

t.test('the nodes are asked again for a pinned image if its registry is down', async (t) => {
  const made = fixture()
  made.answer = () => {
    made.elsewhere.set(id, id)
    return failed()
  }
  t.same(await made.pulls.ensure(makeTask({ image: `web:1@${id}` }), signal), { name: id })
})

t.test('without a registry the image comes from another node', async (t) => {
  const made = fixture()
  made.answer = failed
  made.elsewhere.set('web:1', id)
  t.same(await made.pulls.ensure(makeTask({ image: 'web:1' }), signal), { name: 'web:1' })
})

t.test(
  'without a registry, a name refers to the image with which the service was created',
  async (t) => {
    const made = fixture()
    made.answer = failed
    made.here.set('web:1', otherId)
    made.elsewhere.set(id, id)
    const task = makeTask({ image: 'web:1' }, { imageId: id })
    t.same(await made.pulls.ensure(task, signal), { name: id })
  },
)

t.test('a pull is aborted when no task waits for it any more', async (t) => {
  const made = fixture()
  const begun = Promise.withResolvers<AbortSignal>()
  made.answer = (signal) => {
    begun.resolve(signal)
    return new Promise(() => {})
  }
  const leaving = new AbortController()
  const waiting = made.pulls.ensure(makeTask({ image: 'web:1' }), leaving.signal)
  const pullSignal = await begun.promise
  t.notOk(pullSignal.aborted)
  leaving.abort(new Error('the task was removed'))
  await t.rejects(waiting, { message: 'the task was removed' })
  t.ok(pullSignal.aborted)
})

t.test('a task does not join a pull that is being aborted', async (t) => {
  const made = fixture()
  const [begun, ending] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  made.answer = async (signal) => {
    begun.resolve()
    await ending.promise
    signal.throwIfAborted()
    return {}
  }
  const task = makeTask({ image: 'db:1' })
  const leaving = new AbortController()
  const first = made.pulls.ensure(task, leaving.signal)
  await begun.promise
  leaving.abort()
  await t.rejects(first)
  const second = made.pulls.ensure(task, signal)
  await new Promise(setImmediate)
  ending.resolve()
  t.strictSame(await second, {})
})

t.test('a task that runs on each node does not get its image from a worker', async (t) => {
  const { pulls, elsewhere, pulled } = fixture()
  elsewhere.set(id, id)
  const serviceLabels = { 'io.skep.stack.each-node': 'true' }
  await pulls.ensure({ ...makeTask({ image: `web:1@${id}` }), serviceLabels }, signal)
  t.equal(pulled.length, 1)
})

t.test('a box never runs another build in place of one that the managers have lost', async (t) => {
  for (const image of ['localhost/web:1', 'web:1']) {
    const made = fixture()
    made.answer = failed
    made.here.set(image, otherId)
    const serviceLabels = { 'io.skep.stack.each-node': 'true' }
    const task = { ...makeTask({ image }, { imageId: id }), serviceLabels }
    await t.rejects(made.pulls.ensure(task, signal), /no manager has sent the deployed build/)
  }
})
