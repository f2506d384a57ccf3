// Tests whether the copies of a volume may be overwritten after a restore.

import t from 'tap'
import { decideDestruction } from '../../../../core/object/volume/destruction.ts'
import {
  exchangedIdentity,
  restoredIdentity,
} from '../../../../core/object/volume/restored-identity.ts'

const current = { id: 'data', epoch: 3, nodeId: 'n1' }
const stamped = { stamp: { origin: { ...current, clusterId: 'a' }, sequence: 1, weightBytes: 1e6 } }

t.test('a copy is overwritten only if the files that are set aside are intact', async (t) => {
  const cases = [
    ['intact files', true, 1e6, 'destroy'],
    ['wiped files', true, 4096, 'set-aside'],
    ['lost files', true, undefined, 'set-aside'],
    ['a backup of a release, whose weight is unknown', false, 1e6, 'set-aside'],
  ] as const
  for (const [name, isStamped, currentBytes, verdict] of cases) {
    const restore = { id: 'data', backups: [stamped], known: current, current, nodeId: 'n1' }
    const primary = { identity: restoredIdentity({ ...restore, isStamped, currentBytes }) }
    const step = { type: 'overwrite-copy', copy: { identity: current }, primary, keptBytes: [] }
    t.equal(decideDestruction(step).type, verdict, name)
  }
})

t.test('after an exchange, a copy is overwritten only by its own intact data', async (t) => {
  const cases = [
    ['an undo', { ...current, epoch: 1 }, 1e6, 'destroy'],
    ['an undo after a wipe', current, 4096, 'set-aside'],
    ['an undo after a loss', current, undefined, 'set-aside'],
    ['the files of another volume', { id: 'new' }, 1e6, 'set-aside'],
  ] as const
  for (const [name, data, currentBytes, verdict] of cases) {
    const identity = exchangedIdentity({
      data,
      known: current,
      current,
      currentBytes,
      incomingBytes: 1e6,
      nodeId: 'n1',
    })
    const step = {
      type: 'overwrite-copy',
      copy: { identity: current },
      primary: { identity },
      keptBytes: [],
    }
    t.same([identity.epoch, decideDestruction(step).type], [4, verdict], name)
  }
})
