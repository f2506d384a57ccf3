// Tests whether the copies of a volume may be overwritten after a restore.

import t from 'tap'
import { decideDestruction } from '../../../../core/object/volume/destruction.ts'
import { restoredIdentity } from '../../../../core/object/volume/restored-identity.ts'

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
