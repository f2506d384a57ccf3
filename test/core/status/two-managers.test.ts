// Tests the advice that `agent status` gives to a cluster with two managers.

import t from 'tap'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { manager, minutesAgo, nowMs, viewOf, worker } from './objects.ts'

const pair = [manager('n1'), manager('n2')]
const leaderless = { nowMs, leaderlessSinceMs: minutesAgo(1) }

t.test('only a working cluster with two managers is advised to add a third', async (t) => {
  const advice = [/^The cluster has two managers\..*agent join --availability drain/]
  t.match(notesOf(viewOf(pair), { nowMs }), advice)
  t.match(notesOf(viewOf([...pair, worker('n3')]), { nowMs }), advice)
  t.same(notesOf(viewOf([manager('n1'), worker('n2')]), { nowMs }), [])
  t.same(notesOf(viewOf([...pair, manager('n3')]), { nowMs }), [])
  t.same(notesOf(viewOf(pair), leaderless), [])
})

t.test('the survivor of two managers is warned against recovering on both', async (t) => {
  const helpOf = (managers: typeof pair): string | undefined =>
    conditionsOf(viewOf(managers), leaderless).conditions[0]?.help
  t.match(helpOf(pair), /make sure that it is switched off.*NEVER RECOVER ON BOTH MANAGERS/)
  t.match(helpOf([...pair, manager('n3')]), /WITHOUT ANY CHANGES THAT IT HAS NOT RECEIVED/)
})
