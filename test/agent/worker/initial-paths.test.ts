// Tests the guards of the creation of a project's paths. test/e2e/services/compose-binds.test.ts
// creates such paths for containers.

import { readdirSync, readFileSync, statSync } from 'node:fs'
import t from 'tap'
import { createIfAbsent } from '../../../agent/base/path-moves.ts'
import { createInitialPaths } from '../../../agent/worker/initial-paths.ts'
import { formatInitialTarget } from '../../../core/object/initial-files.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const data = '/var/lib/skep-projects/never-deployed/data'

/** Rejects with "would create" before anything is written. */
function attempt(root: string, directories: readonly object[] = []): Promise<void> {
  const configs = [{ file: { name: formatInitialTarget({ root, type: 'file', path: '' }) } }]
  const serviceLabels = { 'com.docker.stack.namespace': 'never-deployed' }
  return createInitialPaths(
    { spec: { container: { configs } }, serviceLabels, directories },
    () => {
      throw new Error('would create')
    },
  )
}

t.test("a path outside the stack's data is refused", async (t) => {
  for (const root of [`${data}2`, `${data}/../other`])
    await t.rejects(attempt(root), { code: 'invalid-argument' })
})

t.test('initial files never replace a directory that was lost', async (t) => {
  await t.rejects(attempt(`${data}/a`, [{ name: `${data}/a`, isNew: true }]), /would create/)
  for (const name of [data, `${data}/a`, `${data}/a/b`])
    await t.resolves(attempt(`${data}/a`, [{ name, isNew: false }]), name)
})

t.test('a copy stays below its path, and replaces nothing', async (t) => {
  const root = scratchDirectory(t)
  const { uid, gid } = statSync(root)
  const create = (path: string, text: string) =>
    createIfAbsent(root, `${root}/data`, [{ path, data: Buffer.from(text), uid, gid, mode: 0o644 }])
  await t.rejects(create('/../../a', ''), { code: 'invalid-argument' })
  t.same([await create('/a', 'first'), await create('/a', 'second')], [true, false])
  t.equal(readFileSync(`${root}/data/a`, 'utf8'), 'first')
  t.same(readdirSync(`${root}/incoming`), [])
})
