// Tests that advice leads to the commands of a service's stack, if those commands can act on the service.

import t from 'tap'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { oneOffLabel } from '../../../core/object/one-off.ts'
import { changeAdvice, restartCommand, stopCommand } from '../../../core/spec/service-advice.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { berlin, nowMs, service, viewOf } from '../status/objects.ts'

const plain = service('web').spec
const member = { ...plain, labels: { [namespaceLabel]: 'shop' } }

t.test("only a stack's service gets the commands of its stack", async (t) => {
  const change = { flags: '--image a', edit: 'set the image a' }
  t.strictSame(
    [plain, member].map((spec) => [
      restartCommand(spec),
      stopCommand(spec),
      changeAdvice(spec, change),
    ]),
    [
      [
        'agent service update --force web',
        'agent service scale web=0',
        'run "agent service update --image a web"',
      ],
      [
        'agent stack restart -p shop web',
        'agent stack stop -p shop web',
        'set the image a in the Compose file of web and run "agent stack deploy"',
      ],
    ],
  )
})

t.test('a job is not advised a restart of its stack, which would skip it', async (t) => {
  for (const spec of [
    { ...member, mode: { type: 'global-job' } as const },
    { ...member, labels: { ...member.labels, [oneOffLabel]: 'web' } },
  ])
    t.equal(restartCommand(spec), 'agent service update --force web')
})

t.test("the memory limit of a stack's service is raised in its file", async (t) => {
  const objects = berlin().map((each) =>
    each.kind === 'service' ? { ...each, spec: { ...each.spec, labels: member.labels } } : each,
  )
  const { conditions } = conditionsOf(viewOf(objects), { nowMs })
  t.match(
    conditions.find(({ kind }) => kind === 'task-fails'),
    {
      help: /memory limit of iot_collector to 256M in its Compose file/,
      command: 'agent stack deploy',
    },
  )
})
