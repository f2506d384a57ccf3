// Tests access to a container that has exited before the agent has noticed.

import { spawnSync } from 'node:child_process'
import t from 'tap'
import { ContainerAccess } from '../../../../agent/containers/runtime/container-access.ts'

t.test('a launcher that has just exited has neither a terminal nor an input', async (t) => {
  const access = new ContainerAccess({} as never)
  const status = { launcher: spawnSync('true').pid, terminal: 3 }
  const held = (isTty: boolean) =>
    ({ config: { name: 'web', isTty }, state: { status: 'running' }, status }) as never
  t.throws(() => access.terminal(held(true)), { code: 'failed-precondition' })
  t.equal(access.input(held(false)), undefined)
})
