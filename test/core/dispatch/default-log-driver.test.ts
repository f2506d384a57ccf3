// Tests which tasks get the log driver of the cluster's task defaults.

import t from 'tap'
import { completeAssignments } from '../../../core/dispatch/assignments.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import type { TaskSpec } from '../../../core/object/service.ts'
import { cluster, service, task, viewOf, worker } from '../status/objects.ts'

const options = { 'max-size': '1g' }

function sent(name: string, own: Partial<TaskSpec> = {}): TaskSpec['logDriver'] {
  const [node, web] = [worker('n1'), service('web', own)]
  const spec = { ...defaultClusterSpec, taskDefaults: { logDriver: { name, options } } }
  const view = viewOf([
    cluster({ spec }),
    node,
    web,
    task(web, { state: 'assigned' }, { nodeId: node.id }),
  ])
  const { tasks } = completeAssignments(view, node.id, {
    overlay: noOverlayChange,
    sites: undefined,
  })
  return tasks[0]?.spec.logDriver
}

t.test('the default applies unless the service has a driver or the node lacks it', async (t) => {
  t.strictSame(sent('json-file'), { name: 'json-file', options })
  t.strictSame(sent('json-file', { logDriver: { name: 'none', options: {} } })?.name, 'none')
  t.equal(sent('gelf'), undefined)
})
