// Tests that a node remembers the address that it has chosen for a task on a LAN.

import t from 'tap'
import { adopt, begin, newDriver, renew } from '../../../core/machine/task-driver.ts'
import { lanSideOf } from '../../../core/object/lan.ts'
import { trialTask } from '../../../core/schedule/placement-check.ts'
import { serviceSpec } from './support/network-story.ts'

t.test('a chosen address is remembered after a reboot, with or without a manager', async (t) => {
  const endpoints = [{ networkId: lanSideOf('n'.repeat(25)), mac: '', addresses: ['10.0.0.6'] }]
  const status = { state: 'running', atMs: 0, message: '', endpoints }
  const driver = newDriver({ ...trialTask(serviceSpec('hub', [])), status })
  // Docker lists no endpoints for an exited container.
  const started = { container: { id: 'c', pid: 0 }, ports: [], addresses: [], endpoints: [] }
  const ended = adopt(driver, { state: 'ended', started, exit: { exitCode: 255 } }, 1)
  t.has(ended.status, { state: 'failed', endpoints })
  t.has(begin(renew(ended, 2), 'start', 3).status, { state: 'starting', endpoints })
})
