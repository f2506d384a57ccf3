// Tests how a manager starts, and the advice that it gives when it cannot read its state.

import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { managerRemedy } from '../../../agent/manager/manager-lifecycle.ts'
import {
  ManagerRecovery,
  type ManagerRecoveryOptions,
} from '../../../agent/node/manager-recovery.ts'
import type { Damage } from '../../../agent/storage/damage.ts'
import { findDataKey } from '../../../agent/storage/data-key.ts'
import { damaged } from '../../../agent/storage/wal-record.ts'
import { CodedError } from '../../../core/base/error.ts'
import { scratchDirectory } from '../../support/scratch.ts'

/** Starts a manager whose `open` throws, and returns the error that the operator sees. */
async function troubleOf(open: () => unknown): Promise<string> {
  const membership = { managerTrouble: '', change: (run: () => Promise<void>) => run() }
  const reported: Damage[] = []
  const options = {
    stateDirectory: '/state',
    lifecycle: { keys: {}, isLocked: false },
    membership,
    certificates: { identity: { nodeId: 'n1', manager: {} } },
    openManager: async () => open(),
    damages: { report: (damage: Damage) => reported.push(damage) },
  }
  await new ManagerRecovery(options as unknown as ManagerRecoveryOptions).start(undefined)
  if (reported.length !== 1) throw new Error(`${reported.length} damages were reported`)
  return membership.managerTrouble
}

t.test('a damaged log is reported with only the general remedy', async (t) => {
  const trouble = await troubleOf(() => {
    throw damaged({ path: '/state/raft/wal/1', offset: 512 }, 'bad checksum')
  })
  t.equal(trouble, `/state/raft/wal/1 cannot be read (offset 512: bad checksum): ${managerRemedy}`)
})

t.test('an error without advice gets the general remedy', async (t) => {
  const trouble = await troubleOf(() => {
    throw Object.assign(new Error('permission denied'), { syscall: 'open' })
  })
  t.equal(trouble, `/state/raft cannot be read (permission denied): ${managerRemedy}`)
})

t.test('an error that needs a specific remedy is reported with only that remedy', async (t) => {
  const newer = await troubleOf(() => {
    throw new CodedError('not-supported', 'the log has format 9; run the newer agent version again')
  })
  t.match(newer, /run the newer agent version again\): this manager does not vote, but [a-z ]+$/)
  const keys = [{ id: 'other', key: new Uint8Array(32) }] as const
  const wrongKey = await troubleOf(() => findDataKey(keys, { id: 'k', path: '/state/raft/wal/1' }))
  t.match(wrongKey, /from the same backup, .*\): this manager does not vote, but [a-z ]+$/)
})

for (const how of ['start', 'unlock'] as const) {
  t.test(`a demotion during the ${how} waits until the manager is open`, async (t) => {
    const steps: string[] = []
    let lastChange = Promise.resolve()
    const change = (run: () => Promise<void>): Promise<void> => {
      lastChange = lastChange.then(run)
      return lastChange
    }
    const nothing = async (): Promise<void> => undefined
    const options = {
      stateDirectory: scratchDirectory(t),
      lifecycle: { keys: { isLocked: true, unlock: nothing }, isLocked: false },
      membership: { change, reconnect: nothing },
      certificates: { identity: { nodeId: 'n1', manager: {} } },
      rotation: { followTable: nothing },
      onUnlocked: nothing,
      openManager: async () => {
        void change(async () => void steps.push('demoted'))
        await setImmediate()
        steps.push('opened')
      },
    }
    const recovery = new ManagerRecovery(options as unknown as ManagerRecoveryOptions)
    await (how === 'start' ? recovery.start(undefined) : recovery.unlock(new Uint8Array()))
    await lastChange
    t.same(steps, ['opened', 'demoted'])
  })
}
