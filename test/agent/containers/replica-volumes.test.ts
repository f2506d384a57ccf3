// Tests the adoption of an anonymous volume's files on a real file system.

import { mkdirSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { ReplicaVolumes } from '../../../agent/containers/replica-volumes.ts'
import { trialTask } from '../../../core/schedule/placement-check.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const { signal } = new AbortController()
const mounts = [{ type: 'volume', source: 'db.data.1', target: '/data' }] as const
const task = trialTask({
  name: 'db',
  labels: {},
  mode: { type: 'replicated', replicas: 1 },
  task: { container: { image: 'db', mounts }, networks: [], forceUpdate: 0 },
})

/** Creates the files below a directory that holds the volumes "old" and "new". */
function open(t: Test, files: readonly string[], isRunning = false) {
  const root = scratchDirectory(t)
  const directory = join(root, 'new/_data')
  mkdirSync(directory, { recursive: true })
  for (const file of files) {
    mkdirSync(dirname(join(root, file)), { recursive: true, mode: 0o700 })
    writeFileSync(join(root, file), '')
  }
  const find = async () => ({ name: 'db.data.1', directory })
  const anonymous = [{ name: 'old', target: '/data/', directory: join(root, 'old/_data') }]
  const volumes = new ReplicaVolumes({
    keeper: { find, create: find, reservations: () => [] },
    containersOf: async () => [{ taskId: task.id, isRunning, anonymous }],
    log: () => undefined,
  })
  return { volumes, directory }
}

t.test('an adoption continues from each state in which it can be interrupted', async (t) => {
  for (const files of [
    ['old/_data/a', 'old/_data/b'],
    ['new/adopting/a', 'new/adopting/b'],
    ['new/_data/a', 'new/adopting/b'],
  ]) {
    const { volumes, directory } = open(t, files)
    const { ino } = statSync(directory)
    const [verdict] = await Promise.all([
      volumes.beforeRemoval(task, signal),
      volumes.beforeStart(task, signal),
    ])
    t.equal(verdict.type, 'destroy')
    t.strictSame(readdirSync(directory).sort(), ['a', 'b'])
    t.match(statSync(directory), { ino, mode: 0o40700 })
  }
})

t.test('if both volumes have files, both are kept', async (t) => {
  const { volumes, directory } = open(t, ['old/_data/a', 'new/_data/b'])
  t.equal((await volumes.beforeRemoval(task, signal)).type, 'keep')
  t.strictSame(readdirSync(directory), ['b'])
})

t.test('a task does not start while its predecessor writes', async (t) => {
  await t.rejects(open(t, ['old/_data/a'], true).volumes.beforeStart(task, signal), {
    code: 'unavailable',
  })
})

t.test('an image without the VOLUME does not get its mount', async (t) => {
  const { spec } = await open(t, []).volumes.mount(task, { paths: [], nested: [] }, signal)
  t.strictSame(spec.container.mounts, [])
})
