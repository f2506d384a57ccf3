// Tests the advice for a client that copies the container of a task.

import t from 'tap'
import { refuseTaskLabels } from '../../../../agent/api/proxy/task-containers.ts'

const call = { api: { backend: { state: () => ({ nodeId: 'n1' }) } } }
const labels = {
  'skep.node': 'n1',
  'com.docker.swarm.task.id': 't1',
  'com.docker.swarm.service.name': 'shop_web',
}

t.test("a copy of a stack's container leads to the commands of the stack", async (t) => {
  t.throws(() => refuseTaskLabels(call, labels), /service update --force shop_web.*--image IMAGE/)
  t.throws(
    () => refuseTaskLabels(call, { ...labels, 'com.docker.stack.namespace': 'shop' }),
    /"agent stack restart -p shop shop_web".*"agent stack deploy"/,
  )
})
