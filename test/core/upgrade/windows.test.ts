// An agent upgrade restarts a node only in its update window. The simulated day starts at about 0:17.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { dayMs, minuteMs } from '../../../core/base/time.ts'
import { awaitWindows, hasMissedWindows } from '../../../core/control/upgrade/upgrade-window.ts'
import { agentCapabilities } from '../../../core/object/agent-capability.ts'
import type { NodeSpec } from '../../../core/object/node.ts'
import { windowLabel } from '../../../core/object/window.ts'
import { currentUpgrade } from '../../../core/status/upgrade-progress.ts'
import { Fleet, fileOf } from './fleet.ts'

const stateLevel = agentCapabilities['update-windows'].level
const good = fileOf('2.0.0', { stateLevel })

/** This window is open from 0:50 to 0:59, so the download is due at 0:20. */
const night = '50-59 0 * * *'

class TimedFleet extends Fleet {
  /** Only w1 has a window. */
  constructor(window = night) {
    super(['m1', 'w0', 'w1'], (agent) => {
      agent.installed = fileOf('1.0.0', { stateLevel })
    })
    this.open('w1', window)
  }

  /** An empty window removes the label. */
  open(name: string, window: string): void {
    this.update(name, { labels: window === '' ? {} : { [windowLabel]: window } })
  }

  update(name: string, change: Partial<NodeSpec>): void {
    const { id, version, spec: old } = present(this.view.get('node', name), name)
    const spec = { ...old, ...change }
    this.managers.submit(this.managers.leader().id, { type: 'node.update', id, version, spec })
    this.run(1_000)
  }

  /** Runs until this many minutes after midnight. */
  runUntil(minutes: number): void {
    this.run(minutes * minuteMs - this.managers.nowMs)
  }

  messageOf(name: string): string | undefined {
    return this.progress.Nodes.find(({ Hostname }) => Hostname === name)?.Message
  }
}

/** Returns a fleet whose upgrade waits only for the window of w1. */
function postponed(window?: string): TimedFleet {
  const fleet = new TimedFleet(window)
  fleet.start([good])
  fleet.finish()
  return fleet
}

t.test(
  'a closed window postpones its node, and delays neither others nor the command',
  async (t) => {
    const fleet = postponed()
    t.same([fleet.progress.State, fleet.versions()], ['completed', 'm1=2.0.0 w0=2.0.0 w1=1.0.0'])
    t.match(fleet.progress.Message, /1 node will follow in an update window/)
    t.match(fleet.messageOf('w1'), /update window, which opens at 1970-01-01T00:50/)
  },
)

t.test('a node downloads half an hour before its window, and restarts in it', async (t) => {
  const fleet = postponed()
  const agent = fleet.agent('w1')
  fleet.runUntil(19.9)
  t.equal(agent.attempt, undefined)
  fleet.runUntil(20.2)
  t.same([agent.attempt?.state, fleet.progress.State], ['ready', 'completed'])
  fleet.runUntil(49.9)
  t.equal(agent.restarts, 0)
  fleet.runUntil(50.5)
  t.same([agent.installed.version, fleet.trials], ['2.0.0', ['w0', 'm1', 'w1']])
})

t.test('a download that outlasts the window leads to no trial', async (t) => {
  const fleet = new TimedFleet('16-18 0 * * *')
  fleet.agent('w1').downloadMs = 3 * minuteMs
  fleet.start([good])
  fleet.runUntil(21)
  t.same([fleet.agent('w1').attempt?.state, fleet.trials], ['ready', ['w0', 'm1']])
  t.match(fleet.messageOf('w1'), /opens at 1970-01-02T00:16/)
})

t.test('a manager waits for its window too', async (t) => {
  const fleet = new TimedFleet('')
  fleet.open('m1', '20-59 0 * * *')
  fleet.start([good])
  fleet.runUntil(19.9)
  t.equal(fleet.versions(), 'm1=1.0.0 w0=2.0.0 w1=2.0.0')
  fleet.runUntil(20.5)
  t.equal(fleet.versions(), 'm1=2.0.0 w0=2.0.0 w1=2.0.0')
})

t.test('pausing a node does not delay its upgrade', async (t) => {
  const fleet = new TimedFleet('* 0 * * *')
  for (const name of ['w0', 'w1']) fleet.update(name, { availability: 'pause' })
  fleet.start([good])
  t.same([fleet.finish(), fleet.versions()], ['completed', 'm1=2.0.0 w0=2.0.0 w1=2.0.0'])
})

t.test('--now ignores the windows for one upgrade or rollback', async (t) => {
  const fleet = new TimedFleet('* 3 * * *')
  const start = { files: [good], monitorMs: 2_000, isDowngradeAllowed: false }
  fleet.change({ type: 'start', ...start, isUrgent: true })
  t.same([fleet.finish(), fleet.versions()], ['completed', 'm1=2.0.0 w0=2.0.0 w1=2.0.0'])
  fleet.change({ type: 'rollback', isUrgent: true })
  t.same([fleet.finish(), fleet.versions()], ['completed', 'm1=1.0.0 w0=1.0.0 w1=1.0.0'])
  fleet.start([good])
  t.same([fleet.finish(), fleet.versions()], ['completed', 'm1=2.0.0 w0=2.0.0 w1=1.0.0'])
})

t.test('--resume ends the wait for a window only with --now', async (t) => {
  const fleet = postponed()
  fleet.change({ type: 'resume', skipIds: [] })
  t.same([fleet.finish(), fleet.agent('w1').restarts], ['completed', 0])
  fleet.change({ type: 'resume', skipIds: [], isUrgent: true })
  t.same([fleet.finish(), fleet.agent('w1').installed.version], ['completed', '2.0.0'])
})

t.test('a postponed node follows a change of its label', async (t) => {
  for (const window of ['* 0 * * *', '']) {
    const fleet = postponed()
    fleet.open('w1', '* 3 * * *')
    t.match(fleet.messageOf('w1'), /opens at 1970-01-01T03:00/)
    fleet.open('w1', window)
    t.same([fleet.finish(), fleet.agent('w1').installed.version], ['completed', '2.0.0'])
  }
})

t.test('a node that is offline in all its windows is reported after the second one', async (t) => {
  const fleet = postponed()
  const state = present(currentUpgrade(fleet.view), 'the upgrade')
  const node = present(fleet.view.get('node', 'w1'), 'w1')
  const hasMissed = [0, 1, 2].map((days) => {
    const { nowMs } = fleet.managers
    const wall = { offsetMs: days * dayMs, isSettled: true }
    const context = { view: fleet.view, nowMs, wall, zoneOffset: () => undefined }
    return hasMissedWindows(awaitWindows({ ...state, results: {} }, context), node)
  })
  t.same(hasMissed, [false, false, true])
})
