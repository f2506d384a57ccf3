// Tests the advice that `agent status` gives to a cluster with two managers.

import t from 'tap'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { manager, minutesAgo, nowMs, service, task, viewOf, worker } from './objects.ts'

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

t.test('a manager that does not vote yet counts in no statement about the quorum', async (t) => {
  const learner = manager('n3')
  const [view, nonVoterIds] = [viewOf([...pair, learner]), [learner.id]]
  const silent = (...nodes: typeof pair) => new Map(nodes.map(({ id }) => [id, minutesAgo(1)]))
  const messagesOf = (context: object): string =>
    conditionsOf(view, { nowMs, nonVoterIds, ...context })
      .conditions.flatMap((each) => [each, ...each.follows].map(({ message }) => message))
      .join('\n')
  t.match(notesOf(view, { nowMs, nonVoterIds }), [/^The cluster has two managers/])
  t.same(notesOf(viewOf([pair[0], learner]), { nowMs, nonVoterIds }), [])
  const withoutQuorum = messagesOf({ ...leaderless, silentManagers: silent(pair[1]) })
  t.match(withoutQuorum, /quorum lost: 1 of 2 managers reachable; n2 is unreachable/)
  t.match(withoutQuorum, /n3 is being promoted/)
  const withoutLearner = messagesOf({ silentManagers: silent(learner) })
  t.match(withoutLearner, /n3 is unreachable as a manager/)
  t.notMatch(withoutLearner, /of 3 managers/)
  const alone = { ...leaderless, nonVoterIds, silentManagers: silent(pair[0]) }
  t.match(conditionsOf(viewOf([pair[0], learner]), alone).conditions[0]?.help, /Bring n1 back/)
})

t.test('without a leader, no demotion is suggested', async (t) => {
  const [n1, n2] = [manager('n1'), manager('n2')]
  const leaving = {
    ...n1,
    spec: { ...n1.spec, role: 'worker' as const },
    updatedAtMs: minutesAgo(9),
  }
  const adviceOf = (context: object): string =>
    conditionsOf(viewOf([leaving, n2]), {
      nowMs,
      silentManagers: new Map([[n2.id, nowMs]]),
      ...context,
    })
      .conditions.filter(({ kind }) => kind === 'role')
      .map(({ help, command = '' }) => `${help} ${command}`)
      .join()
  t.match(adviceOf({}), /agent node demote n2/)
  t.equal(adviceOf(leaderless), 'This cannot change until the cluster has a leader again. ')
})

t.test('the survivor of two managers is warned against recovering on both', async (t) => {
  const helpOf = (managers: typeof pair): string | undefined =>
    conditionsOf(viewOf(managers), leaderless).conditions[0]?.help
  t.match(helpOf(pair), /make sure that it is switched off.*NEVER RECOVER ON BOTH MANAGERS/)
  t.match(helpOf([...pair, manager('n3')]), /WITHOUT ANY CHANGES THAT IT HAS NOT RECEIVED/)
})

t.test('without quorum, the services on the unreachable manager are named', async (t) => {
  const [here, there] = [manager('n1'), manager('n2')]
  const places = { api: [here, there], db: [there], safe: [here] }
  const objects = Object.entries(places).flatMap(([name, nodes]) => {
    const one = service(name)
    return [
      one,
      ...nodes.map(({ id }, at) => task(one, { state: 'running' }, { nodeId: id, slot: at + 1 })),
    ]
  })
  const silentManagers = new Map([[there.id, nowMs]])
  const { conditions } = conditionsOf(viewOf([here, there, ...objects]), {
    ...leaderless,
    silentManagers,
  })
  t.same(
    conditions[0]?.follows.map(({ message }) => message),
    [
      'db may be down, because it ran only on n2.',
      'api may have lost 1 of its 2 tasks, which ran on n2.',
    ],
  )
})
