// Tests how a stopping agent learns from systemd's jobs whether it will start again.

import t from 'tap'
import { isReturnQueued } from '../../../agent/daemon/restart/plain-restart.ts'

const stop = ' 98 skep.service    stop  running\n'
const cases = [
  ['always', '7 skep.service restart running\n', true],
  ['always', `${stop}101 reboot.target   start waiting\n`, true],
  ['always', `${stop}101 poweroff.target start waiting\n`, false],
  ['always', `${stop}101 cron.service restart running\n`, false],
  ['always', '', true],
  ['on-failure', '', false],
] as const

t.test('the agent returns after a restart or a reboot, but not after a stop', async (t) => {
  for (const [restart, jobs, expected] of cases)
    t.equal(isReturnQueued({ name: 'skep.service', restart }, jobs), expected, JSON.stringify(jobs))
})
