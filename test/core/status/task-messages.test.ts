// Tests the error that lists show for a task.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { shownError } from '../../../core/status/task-messages.ts'
import { create, open, running, spec } from '../machine/support/one-service.ts'

t.test('a failed copy of an image names the sender, unless it was removed', async (t) => {
  const cluster = open()
  const [known, removed] = ['a'.repeat(25), 'b'.repeat(25)]
  cluster.startWorker('hub', { id: known })
  const id = create(cluster, spec('good'))
  cluster.advance(5_000)
  const task = present(running(cluster, id)[0], 'a task')
  const error = `manager ${known} is unreachable; the transfer from node ${removed} failed`
  t.equal(
    shownError(cluster.view, { ...task, status: { ...task.status, state: 'rejected', error } }),
    `manager hub is unreachable; the transfer from node ${removed} failed`,
  )
})
