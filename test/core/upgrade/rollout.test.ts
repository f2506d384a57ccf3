// Tests the order of an upgrade, its commands, and what happens when a node or the leader fails.

import t from 'tap'
import { clusterMetrics } from '../../../agent/api/skep/cluster-metrics.ts'
import { delayOf } from '../../../core/alert/rules.ts'
import { hourMs } from '../../../core/base/time.ts'
import { downgradeWarnings, isNewerBuild } from '../../../core/object/upgrade.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { upgradeProgress } from '../../../core/status/upgrade-progress.ts'
import { Agent, Fleet, fileOf } from './fleet.ts'

const good = fileOf('2.0.0')
const resume = { type: 'resume', skipIds: [] } as const

function statusOf({ view, managers: { nowMs } }: Fleet) {
  const { conditions, transitions } = conditionsOf(view, { nowMs })
  const own = ({ kind }: { kind: string }): boolean => kind === 'upgrade'
  return {
    problems: conditions.filter(own),
    changes: transitions.filter(own),
    notes: notesOf(view, { nowMs }).filter((note) => !note.includes('has two managers')),
  }
}

function untilStep(fleet: Fleet, name: string, step: string): void {
  fleet.until(() => fleet.agent(name).order?.step === step)
}

for (const managers of [['m1'], ['m1', 'm2'], ['m1', 'm2', 'm3']]) {
  t.test(`workers go first, and each of ${managers.length} managers leads on trial`, async (t) => {
    const fleet = new Fleet([...managers, 'w1', 'w2'])
    fleet.start([good])
    t.match(statusOf(fleet), {
      problems: { length: 0 },
      changes: [{ message: /in progress: 0 of/ }],
    })
    t.equal(fleet.finish(), 'completed')
    t.same(fleet.trials.slice(0, 2), ['w1', 'w2'])
    t.same(fleet.trials.slice(2).sort(), managers)
    t.same([...fleet.tested].sort(), managers)
    t.notMatch(fleet.versions(), '1.0.0')
    t.same([...fleet.lost], [])
    t.same(statusOf(fleet), { problems: [], changes: [], notes: [] })
  })
}

t.test('a drained manager leads on trial too', async (t) => {
  const fleet = new Fleet(['m1', 'm2', 'm3'])
  const { id, version, spec } = fleet.view.get('node', 'm2') ?? t.fail('no node')
  fleet.managers.post('m1', {
    type: 'node.update',
    id,
    version,
    spec: { ...spec, availability: 'drain' },
  })
  fleet.start([good])
  t.equal(fleet.finish(), 'completed')
  t.equal(fleet.versions(), 'm1=2.0.0 m2=2.0.0 m3=2.0.0')
})

for (const commit of ['crashes', 'hangs']) {
  t.test(`a file that ${commit} pauses the upgrade with an alert, and loses no node`, async (t) => {
    const fleet = new Fleet(['m1', 'w1', 'w2'])
    fleet.start([fileOf('2.0.0', { commit })])
    t.equal(fleet.finish(), 'paused')
    t.same(fleet.states(), { m1: 'waiting', w1: 'failed', w2: 'waiting' })
    t.same([...fleet.lost], [])
    const [problem] = statusOf(fleet).problems
    t.match(problem, {
      message: /paused, because it failed on w1, which was rolled back: the new agent ended\./,
      help: /--resume.*--skip w1.*--rollback/s,
      command: 'agent node logs w1',
    })
    t.equal(problem && delayOf(fleet.view, problem), 0)
    fleet.change(resume)
    t.equal(fleet.finish(), 'paused')
    t.same(fleet.trials, ['w1', 'w1'])
    fleet.start([good])
    t.equal(fleet.finish(), 'completed')
  })
}

/** Released agents send these texts. */
const crashed = 'the agent crashed and was restarted: boom'
const hung = 'the agent stopped responding, and systemd restarted it'

function crash(fleet: Fleet, name: string, error = crashed): void {
  fleet.agent(name).error = error
  fleet.crash(name)
}

t.test('a crash of an upgraded node pauses the upgrade after the current trial', async (t) => {
  const fleet = new Fleet(['m1', 'm2', 'm3'])
  fleet.start([good], { monitorMs: 10_000 })
  fleet.until(() => fleet.trials.length === 2)
  const [first = '', second = ''] = fleet.trials
  untilStep(fleet, second, 'hold')
  crash(fleet, first)
  t.equal(fleet.finish(), 'paused')
  t.match(fleet.states(), { [first]: 'failed', [second]: 'done' })
  t.equal(fleet.trials.length, 2)
  t.match(statusOf(fleet), {
    problems: [
      { message: `failed on ${first}: after its trial, ${crashed}`, help: /--rollback.*--resume/s },
    ],
    notes: { length: 0 },
  })
  crash(fleet, second)
  fleet.run(10_000)
  fleet.change(resume)
  t.equal(fleet.finish(), 'completed', 'resuming accepts all crashes so far')
})

t.test(
  'a hang during the last trial pauses the upgrade, but no crash pauses a rollback',
  async (t) => {
    const fleet = new Fleet(['m1', 'w1'])
    fleet.start([good])
    untilStep(fleet, 'm1', 'hold')
    crash(fleet, 'w1', hung)
    t.equal(fleet.finish(), 'paused')
    fleet.change({ type: 'rollback' })
    untilStep(fleet, 'm1', 'hold')
    crash(fleet, 'w1')
    t.equal(fleet.finish(), 'completed')
    t.equal(fleet.versions(), 'm1=1.0.0 w1=1.0.0')
  },
)

t.test(
  'a crash after a completed upgrade is noted, and keeps the file from spreading',
  async (t) => {
    const fleet = new Fleet(['m1', 'w1', 'w2'])
    crash(fleet, 'w2')
    fleet.start([good], { nodeIds: [fleet.agent('w1').id] })
    t.equal(fleet.finish(), 'completed', 'a crash of an old agent does not count')
    crash(fleet, 'w1')
    t.equal(fleet.finish(), 'completed')
    t.match(statusOf(fleet).notes, [/crashed on w1 since the upgrade.*--rollback/])
    Object.assign(fleet.view.get('upgrade', 'upgrade') ?? {}, {
      updatedAtMs: fleet.managers.nowMs - 25 * hourMs,
    })
    t.same(statusOf(fleet).notes, [], 'an old upgrade is not suspected')
    fleet.start([good])
    t.equal(fleet.finish(), 'paused')
    t.same(fleet.trials, ['w1'])
  },
)

t.test('a full disk pauses the upgrade before anything stops, and --skip continues', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  fleet.agent('w1').transferFault = 'the disk is full'
  fleet.start([good])
  t.equal(fleet.finish(), 'paused')
  t.match(fleet.progress.Nodes[1], { Message: 'Failed: the disk is full.' })
  t.same(fleet.trials, [])
  fleet.change({ type: 'resume', skipIds: [fleet.agent('w1').id] })
  t.equal(fleet.finish(), 'completed')
  t.same(fleet.states(), { m1: 'done', w1: 'skipped' })
  t.equal(fleet.progress.Message, 'The upgrade is complete, except on w1: 1 of 2 nodes is done.')
  t.match(statusOf(fleet).notes, [/has left out w1/])
})

t.test('the metrics count the nodes in each state', async (t) => {
  const fleet = new Fleet(['m1', 'w1', 'w2'])
  fleet.start([fileOf('2.0.0', { commit: 'crashes' })])
  fleet.finish()
  const conditions = { conditions: [], moreCount: 0 }
  const counters = { nodes: [], slots: [], missed: [] }
  const metrics = clusterMetrics(fleet.view, { conditions, counters, nowMs: 0 })
  const { samples = [] } = metrics.find(({ name }) => name === 'skep_upgrade_nodes') ?? {}
  const counts = samples.filter(({ value }) => value > 0)
  t.same(
    counts.map(({ labels, value }) => `${labels['state']} ${value}`),
    ['waiting 2', 'failed 1'],
  )
})

t.test('absent and new nodes catch up, unless they are newer or have the file', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  fleet.cut('w1', true)
  fleet.start([good])
  t.equal(fleet.finish(), 'completed')
  t.same(fleet.states(), { m1: 'done', w1: 'absent' })
  t.equal(
    fleet.progress.Message,
    'The upgrade is complete: 1 of 2 nodes is done. 1 node is down and will follow when it returns.',
  )
  fleet.cut('w1', false)
  fleet.join('w2')
  fleet.join('w3', (agent) =>
    Object.assign(agent, { installed: fileOf('2.0.0', { commitSeconds: 2 }) }),
  )
  fleet.join('w4', (agent) => Object.assign(agent, { installed: good }))
  fleet.finish()
  t.same(fleet.states(), { m1: 'done', w1: 'done', w2: 'done', w3: 'newer', w4: 'done' })
  t.same(fleet.trials, ['m1', 'w1', 'w2'])
})

t.test('a manager restarts only while all managers are reachable', async (t) => {
  const fleet = new Fleet(['m1', 'm2', 'm3', 'w1'])
  fleet.cut('m3', true)
  fleet.start([good])
  t.equal(fleet.finish(), 'blocked')
  fleet.run(300_000)
  t.same(fleet.trials, ['w1'])
  t.match(statusOf(fleet).problems, [{ message: /waiting for m3/ }])
  fleet.cut('m3', false)
  t.equal(fleet.finish(), 'completed')
  t.notMatch(fleet.versions(), '1.0.0')
})

t.test('an unreachable manager without a vote does not block an upgrade', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  const keys = { worker: new Uint8Array(32), manager: new Uint8Array(32) }
  const place = { address: '10.0.0.9', managerAddress: '10.0.0.9:2377', availability: 'active' }
  const join = { type: 'node.join', id: 'n9', role: 'manager', stateLevel: 99, keys, ...place }
  fleet.start([good])
  fleet.agents.push(Object.assign(new Agent('n9', good), { isCut: true }))
  fleet.managers.submit(fleet.managers.leader().id, join)
  fleet.finish()
  t.same(fleet.trials, ['w1', 'm1'])
})

t.test('the next leader continues a trial', async (t) => {
  const fleet = new Fleet(['m1', 'm2', 'm3', 'w1'])
  fleet.start([good])
  untilStep(fleet, 'w1', 'hold')
  fleet.crash('m1')
  t.equal(fleet.finish(), 'completed')
  t.equal(fleet.trials.length, 4)
})

t.test(
  'a lost uplink is not blamed on the file, and the node is tried again in an hour',
  async (t) => {
    const fleet = new Fleet(['m1', 'w1'])
    fleet.start([good])
    untilStep(fleet, 'w1', 'hold')
    fleet.cut('w1', true)
    t.equal(fleet.finish(), 'paused')
    t.match(fleet.progress.Nodes[1], { Message: /^Failed: the node has not returned/ })
    fleet.until(() => fleet.lost.has('w1'), 60_000)
    fleet.cut('w1', false)
    t.equal(fleet.finish(), 'completed')
    t.same(fleet.states(), { m1: 'done', w1: 'postponed' })
    fleet.run(hourMs - 60_000)
    t.equal(fleet.versions(), 'm1=2.0.0 w1=1.0.0')
    fleet.run(70_000)
    t.equal(fleet.versions(), 'm1=2.0.0 w1=2.0.0')
  },
)

t.test(
  'a worker that is lost during the trial of a proven file delays no other node',
  async (t) => {
    const fleet = new Fleet(['m1', 'w1', 'w2', 'w3'])
    fleet.start([good])
    untilStep(fleet, 'w2', 'hold')
    fleet.cut('w2', true)
    t.equal(fleet.finish(), 'completed')
    fleet.until(() => fleet.lost.has('w2'))
    t.same(fleet.states(), { m1: 'done', w1: 'done', w2: 'absent', w3: 'done' })
    fleet.cut('w2', false)
    fleet.run(hourMs)
    t.notMatch(fleet.versions(), '1.0.0')
  },
)

t.test('a second worker that is lost during its trial pauses the upgrade', async (t) => {
  const fleet = new Fleet(['m1', 'w1', 'w2', 'w3'])
  fleet.start([good])
  for (const name of ['w2', 'w3']) {
    untilStep(fleet, name, 'hold')
    fleet.cut(name, true)
  }
  t.equal(fleet.finish(), 'paused')
})

t.test('a node that misses a rollback does not prevent the next one', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  fleet.start([good])
  fleet.finish()
  fleet.start([fileOf('3.0.0')], { nodeIds: [fleet.agent('w1').id] })
  fleet.finish()
  fleet.cut('w1', true)
  for (const version of ['2.0.0', '1.0.0']) {
    fleet.change({ type: 'rollback' })
    fleet.finish()
    t.equal(fleet.versions(), `m1=${version} w1=3.0.0`)
  }
  fleet.cut('w1', false)
  fleet.finish()
  t.equal(fleet.versions(), 'm1=1.0.0 w1=2.0.0')
})

t.test('an upgrade of some nodes mentions the others only if they are behind', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  const messageAfter = (name: string): string => {
    fleet.start([good], { nodeIds: [fleet.agent(name).id] })
    fleet.finish()
    return fleet.progress.Message
  }
  t.match(messageAfter('w1'), 'without --node')
  t.notMatch(messageAfter('m1'), 'without --node')
})

t.test('a rollback includes a node whose confirmation never arrived', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  fleet.start([good])
  fleet.until(() => fleet.agent('w1').installed === good)
  fleet.cut('w1', true)
  t.equal(fleet.finish(), 'paused')
  fleet.change({ type: 'rollback' })
  fleet.cut('w1', false)
  t.equal(fleet.finish(), 'completed')
  t.equal(fleet.versions(), 'm1=1.0.0 w1=1.0.0')
})

t.test('a compromised worker can only hold up the upgrade, and only in its turn', async (t) => {
  for (const state of ['fetching', 'ready', 'trial', 'failed'] as const) {
    const fleet = new Fleet(['m1', 'w1', 'w2'])
    const thief = fleet.agent('w2')
    thief.lie = (order) => ({
      id: (order ?? fleet.agent('w1').order)?.id ?? '',
      state,
      receivedBytes: 1e12,
    })
    fleet.start([good])
    const isStalled = state === 'fetching' || state === 'trial'
    t.equal(fleet.finish(), isStalled ? 'completed' : 'paused', state)
    t.has(fleet.states(), { w1: 'done', w2: isStalled ? 'postponed' : 'failed' })
    fleet.change({ type: 'resume', skipIds: [thief.id] })
    t.equal(fleet.finish(), 'completed')
    t.equal(fleet.versions(), 'm1=2.0.0 w1=2.0.0 w2=1.0.0')
  }
})

t.test('a slow transfer continues, but a trickle pauses the upgrade', async (t) => {
  for (const [bytesPerMinute, state] of [
    [100_000, 'running'],
    [1, 'paused'],
  ] as const) {
    const fleet = new Fleet(['m1', 'w1'])
    const startMs = fleet.managers.nowMs
    fleet.agent('w1').lie = (order) => {
      const receivedBytes = Math.floor((fleet.managers.nowMs - startMs) / 60_000) * bytesPerMinute
      return order && { id: order.id, state: 'fetching', receivedBytes }
    }
    fleet.start([good])
    fleet.run(15 * 60_000)
    t.equal(fleet.progress.State, state)
  }
})

t.test('each rollback undoes one upgrade, including its --node run and its trial', async (t) => {
  const fleet = new Fleet(['m1', 'w1', 'w2'])
  t.throws(() => fleet.change({ type: 'rollback' }), /never been upgraded/)
  fleet.start([good], { nodeIds: [fleet.agent('w2').id] })
  fleet.finish()
  t.equal(fleet.versions(), 'm1=1.0.0 w1=1.0.0 w2=2.0.0')
  fleet.start([good])
  untilStep(fleet, 'w1', 'hold')
  fleet.change({ type: 'rollback' })
  t.equal(fleet.finish(), 'completed')
  t.equal(fleet.versions(), 'm1=1.0.0 w1=1.0.0 w2=1.0.0')
  fleet.start([good])
  fleet.finish()
  fleet.start([fileOf('3.0.0', { commit: 'crashes' })])
  fleet.finish()
  for (const version of ['2.0.0', '1.0.0']) {
    fleet.change({ type: 'rollback' })
    t.equal(fleet.finish(), 'completed')
    t.equal(fleet.versions(), `m1=${version} w1=${version} w2=${version}`)
  }
  t.throws(() => fleet.change({ type: 'rollback' }), /no upgrade is left to roll back/)
})

t.test('a rollback is refused once the cluster uses a level that the old file lacks', async (t) => {
  const fleet = new Fleet(['m1'], (agent) => Object.assign(agent, { installed: fileOf('1.0.0') }))
  fleet.start([good])
  fleet.finish()
  Object.assign(fleet.view.cluster() ?? {}, { stateLevel: 5 })
  t.throws(
    () => fleet.change({ type: 'rollback' }),
    /m1 cannot be rolled back: .* state version 4, .* state version 5/,
  )
  t.throws(() => fleet.start([fileOf('3.0.0')]), /already uses state version 5/)
})

t.test('a cancelled upgrade finishes its trial and upgrades no other node', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  fleet.start([good])
  untilStep(fleet, 'w1', 'hold')
  fleet.change({ type: 'cancel' })
  t.equal(fleet.finish(), 'cancelled')
  t.equal(fleet.versions(), 'm1=1.0.0 w1=2.0.0')
  t.throws(() => fleet.change(resume), /was cancelled/)
})

t.test('nodes that cannot be upgraded are named, and do not block the others', async (t) => {
  const fleet = new Fleet(['m1', 'w1', 'w2', 'w3', 'w4'])
  fleet.agent('w1').isReleased = true
  fleet.agent('w2').obstacle = 'its executable is read-only'
  fleet.agent('w3').installed = fileOf('1.0.0', { platform: 'arm64-musl' })
  fleet.agent('w4').installed = fileOf('1.0.0', { platform: 'arm64' })
  fleet.run(500)
  fleet.start([good, fileOf('2.0.0', { platform: 'arm64' })])
  t.equal(fleet.finish(), 'completed')
  t.match(
    fleet.progress.Nodes.map(({ Message }) => Message),
    [
      /^Done, 2 MB/,
      /too old .*systemctl restart skep/,
      /read-only/,
      /platform arm64-musl/,
      /^Done/,
    ],
  )
  t.equal(fleet.agent('w4').installed.platform, 'arm64')
  t.match(statusOf(fleet).notes, [/left out w1, w2 and w3/])
})

t.test('an upgrade that leaves out every node is not called complete', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  for (const name of ['m1', 'w1']) fleet.agent(name).obstacle = 'its executable is read-only'
  fleet.run(500)
  fleet.start([good])
  t.equal(fleet.finish(), 'completed')
  t.equal(fleet.progress.Message, 'The upgrade has ended without changing any node.')
})

t.test('an upgrade that has changed no node says that absent nodes still follow', async (t) => {
  const fleet = new Fleet(['m1', 'w1'])
  fleet.agent('m1').obstacle = 'its executable is read-only'
  fleet.run(500)
  fleet.cut('w1', true)
  fleet.start([good])
  fleet.finish()
  t.match(fleet.progress.Message, 'any node. 1 node is down and will follow when it returns.')
})

t.test('a bad request is rejected and stores nothing', async (t) => {
  const fleet = new Fleet(['m1', 'm2'])
  const arm = fileOf('2.0.0', { platform: 'arm64' })
  t.throws(() => fleet.start([good, arm]), /arm64 matches no node; the nodes need a file for amd64/)
  t.throws(
    () => fleet.start([good, fileOf('3.0.0')]),
    /more than one file is for the platform amd64/,
  )
  t.throws(() => fleet.start([]), /at least one file/)
  t.throws(() => fleet.start([good], { monitorMs: 61_000 }), /is 1m1s, .* between 0s and 1m0s/)
  t.throws(() => fleet.start([fileOf('0.9.0')]), /older than the agent of m1 .*--allow-downgrade/)
  fleet.agent('m2').isReleased = true
  fleet.run(500)
  t.throws(() => fleet.start([good]), /the agent of m2 \(1\.0\.0\) is too old; .*systemctl restart/)
  t.same([fleet.progress.State, fleet.view.cluster()?.stateLevel], ['none', undefined])
})

t.test('--allow-downgrade applies only to the nodes that were present', async (t) => {
  const fleet = new Fleet(['m1'])
  fleet.start([fileOf('0.9.0')], { isDowngradeAllowed: true })
  fleet.join('w1')
  fleet.finish()
  t.equal(fleet.versions(), 'm1=0.9.0 w1=1.0.0')
})

t.test('builds are ordered by their version first', async (t) => {
  const versions = [
    '0.9.0',
    '0.10.0-1',
    '0.10.0-rc',
    '0.10.0-rc.2',
    '0.10.0-rc.10',
    '0.10.0+x',
    '1.0.0',
  ]
  const builds = versions.map((version, at) => ({ version, commitSeconds: -at }))
  for (const [at, build] of builds.entries()) {
    t.same(
      builds.map((other) => isNewerBuild(build, other)),
      builds.map((_, other) => at > other),
      build.version,
    )
  }
})

t.test('only a return to a version before 0.4.0 names what that version lacks', async (t) => {
  const warningsOf = (nodes, hasBackups = true) => downgradeWarnings(nodes, hasBackups)
  const fleet = new Fleet(['m1', 'w1'], (agent) => {
    agent.installed = fileOf('0.3.0')
  })
  fleet.start([good])
  fleet.finish()
  t.same(warningsOf(upgradeProgress(fleet.view).Nodes), [])
  fleet.change({ type: 'rollback' })
  const { Nodes } = upgradeProgress(fleet.view)
  t.match(warningsOf(Nodes), [/above 1.46/, /behind NAT/, /Version 0.3.0 .* 600,000 entries/])
  t.same(warningsOf(Nodes, false), warningsOf(Nodes).slice(0, 2))
  for (const [From, To, count] of [
    ['0.4.0', '0.3.0', 3],
    ['0.5.0', '0.4.0', 0],
    ['0.3.0', '0.2.0', 0],
    ['0.4.0', '', 0],
  ] as const)
    t.equal(warningsOf([{ From, To }]).length, count, `${From} to ${To}`)
})
