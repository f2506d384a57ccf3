// Tests which contents of a volume or a directory make a start a first start.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { isFirstStart } from '../../../agent/worker/first-start.ts'
import { manualClock } from '../../support/memory-net.ts'
import { scratchDirectory } from '../../support/scratch.ts'

t.test('only a visible file shows that the data exists', async (t) => {
  const root = scratchDirectory(t)
  const volumes = {
    hostPathOf: (name: string) => (name === 'bound' ? root : undefined),
    directoryOf: (name: string) => (name === 'data' ? root : undefined),
  }
  const isFirst = (mount: object): Promise<boolean> => {
    const container = { mounts: [{ type: 'volume', target: '/data', ...mount }] }
    const task = { nodeId: 'n1', healthyOn: 'n1', spec: { container } }
    return isFirstStart(task, volumes, manualClock())
  }
  const mounts = [{ source: 'data' }, { source: 'bound' }, { type: 'bind', source: root }]
  for (const path of ['18/docker', 'empty']) mkdirSync(join(root, path), { recursive: true })
  writeFileSync(join(root, '.gitkeep'), '')
  t.same(await Promise.all(mounts.map(isFirst)), [true, true, true])
  writeFileSync(join(root, '18/docker/PG_VERSION'), '18')
  t.same(await Promise.all(mounts.map(isFirst)), [false, false, false])
  t.ok(await isFirst({ source: 'data', volume: { subpath: 'empty' } }), 'an empty subpath')
  t.ok(await isFirst({ source: 'remote' }), 'a volume that is not mounted yet')
  t.ok(await isFirst({ type: 'bind', source: join(root, 'missing') }), 'a missing directory')
})
