// Tests that a service with a backup schedule is warned about a target that cannot work.

import t from 'tap'
import { encodeText } from '../../../core/base/text.ts'
import { secretSpec, serviceSpec } from '../command/access/support.ts'
import { targetText } from '../machine/support/backup-site.ts'
import { Site } from './support/site.ts'

t.test('a missing or invalid target causes a warning, and can be created again', async (t) => {
  const { cluster } = new Site()
  const create = (name: string): string => {
    const plain = serviceSpec(name, { labels: { 'skep.backup.schedule': '@daily' } })
    const mounts = [{ type: 'volume', source: name, target: '/data' }]
    const task = { ...plain.task, container: { ...plain.task.container, mounts } }
    return cluster.submit({ type: 'service.create', spec: { ...plain, task } }).warnings.join()
  }
  const store = (text: string): string => {
    const spec = { ...secretSpec('backup'), labels: {}, data: encodeText(text) }
    return cluster.submit({ type: 'secret.create', spec }).id
  }
  t.match(create('one'), 'one cannot be backed up, because the secret backup does not exist')
  const invalid = store('RESTIC_REPOSITORY=/backups')
  t.match(create('two'), /two cannot be backed up.*not a valid backup target/)
  cluster.submit({ type: 'secret.remove', id: invalid })
  const id = store(targetText({ path: '/backups', node: 'w1' }))
  t.notMatch(create('three'), 'cannot be backed up')
  t.throws(() => cluster.submit({ type: 'secret.remove', id }), { code: 'in-use' })
})
