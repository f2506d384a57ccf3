// Whom a manager lets in by a token.

import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { joinAdmission } from '../../../agent/manager/join-service.ts'
import { noLeader } from '../../../core/base/no-leader.ts'
import type { Command } from '../../../core/command/command.ts'
import { SeveralManagers } from '../../core/machine/several-managers.ts'

t.test('a token counts as the cluster has it, however far this manager is behind', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  const { view } = made.leader().machine
  const cluster = view.cluster()
  if (cluster === undefined) throw new Error('no cluster')
  const rotation: Command = {
    ...{ type: 'cluster.update', version: cluster.version, spec: cluster.spec },
    rotate: { worker: 'new' },
    ...{ freshUnlockKey: new Uint8Array(32), isUnlockKeyRotated: false },
  }
  made.manager('n3').isCut = true
  made.submit('n1', rotation)
  t.equal(made.manager('n3').machine.view.cluster()?.joinSecrets.worker, 'w', 'it lags behind')
  const admit = joinAdmission(
    () => ({
      // As the leader client reads: when this manager has come as far as the leader is.
      read: async () => {
        made.manager('n3').isCut = false
        made.advance(1_000)
        return made.manager('n3').machine.view
      },
    }),
    systemClock,
  )
  t.equal(await admit('new'), 'worker')
  t.equal(await admit('m'), 'manager')
  await t.rejects(admit('w'), { code: 'invalid-argument' }, 'it was good before')
})

t.test('without a leader no token is called wrong', async (t) => {
  const admit = joinAdmission(() => ({ read: () => Promise.reject(noLeader()) }), systemClock)
  await t.rejects(admit('w'), { code: 'no-leader' })
  await t.rejects(joinAdmission(() => undefined, systemClock)('w'), { code: 'unavailable' })
})
