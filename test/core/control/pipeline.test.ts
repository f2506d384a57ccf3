// Tests the cost of a controller pass, measured by the number of tasks that it reads.

import t from 'tap'
import { numberedRandom } from '../../../core/base/random.ts'
import { runControllers } from '../../../core/control/pipeline.ts'
import type { Service, ServiceMode } from '../../../core/object/service.ts'
import { Store } from '../../../core/store/store.ts'
import { open } from '../machine/support/one-service.ts'

/**
 * Counts the task reads in one pass over two new services of this mode, where one service depends
 * on the other.
 */
function countReads(modeOf: (count: number) => ServiceMode, count: number): number {
  const cluster = open()
  const task = { container: { image: 'good' }, networks: [], forceUpdate: 0 }
  for (const [name, dependency] of Object.entries({ db: '', web: 'db:healthy' })) {
    const spec = { name, labels: { 'skep.depends-on': dependency }, mode: modeOf(1), task }
    cluster.submit({ type: 'service.create', spec })
  }
  const draft = new Store().draft({ index: 1, nowMs: 5 })
  for (const object of cluster.view.all('cluster')) draft.put(object)
  const services = cluster.view.all('service').map((service) => {
    return draft.put<Service>({ ...service, spec: { ...service.spec, mode: modeOf(count) } }).id
  })
  let reads = 0
  const tasksOfService: typeof draft.tasksOfService = (id) => {
    const tasks = draft.tasksOfService(id)
    reads += tasks.length
    return tasks
  }
  const options = { services, random: numberedRandom(1), wake: () => undefined }
  runControllers({ ...draft, tasksOfService }, options)
  return reads
}

t.test('the work of a pass grows linearly with the number of waiting tasks', async (t) => {
  const modes: readonly ((count: number) => ServiceMode)[] = [
    (replicas) => ({ type: 'replicated', replicas }),
    (count) => ({ type: 'replicated-job', maxConcurrent: count, totalCompletions: count }),
  ]
  for (const modeOf of modes) {
    const [few, many] = [countReads(modeOf, 100), countReads(modeOf, 200)]
    t.ok(many < 2.1 * few, `${modeOf(1).type}: ${few} and ${many} reads`)
  }
})
