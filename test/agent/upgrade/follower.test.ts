// Tests how a node follows the orders of an upgrade, and what it reports. The installation and the
// transfer are replaced, and time passes only when the follower sleeps.

import { createHash } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setImmediate as turn } from 'node:timers/promises'
import t, { type Test } from 'tap'
import type { FetchAgentFile, Installation, Trial } from '../../../agent/upgrade/contracts.ts'
import { NodeUpgrades } from '../../../agent/upgrade/node-upgrades.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { Assignments } from '../../../core/dispatch/protocol.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import type { UpgradeOrder } from '../../../core/object/upgrade.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

const file = {
  sha256: createHash('sha256').update('the file').digest('hex'),
  sizeBytes: 8,
  version: '2.0.0',
  commit: 'c',
  commitSeconds: 1,
  platform: 'amd64',
  stateLevel: 4,
}
const running: Trial = { id: 'a', file, receivedBytes: 5, state: 'running' }

function open(t: Test, trial?: Trial) {
  const directory = scratchDirectory(t)
  const node = {
    trial,
    nowMs: 0,
    calls: [] as string[],
    obstacle: undefined as string | undefined,
    fault: undefined as string | undefined,
    bugs: [] as string[],
    trafficFailure: undefined as string | undefined,
    knownBugs: undefined as readonly string[] | undefined,
    hasSession: true,
    isLocked: false,
    fetch: (async () => ({ receivedBytes: 5 })) as FetchAgentFile,
  }
  const end = (call: string): Promise<never> => {
    node.calls.push(call)
    return new Promise(() => {})
  }
  const installation = {
    installedPath: join(directory, 'agent'),
    newPath: join(directory, 'agent.new'),
    oldPath: join(directory, 'agent.old'),
    restartMsMax: 1,
    build: file,
    obstacle: async () => node.obstacle,
    trial: () => node.trial,
    stateLevel: () => (node.trial?.state === 'running' ? 3 : 4),
    begin: ({ id, knownBugs }) => {
      node.knownBugs = knownBugs
      return end(`begin ${id}`)
    },
    abandon: end,
    noteSession: () => void node.calls.push('session'),
    confirm: async () => {
      node.trial = { ...running, state: 'confirmed' }
    },
  } as Installation
  const upgrades = new NodeUpgrades({
    installation,
    files: { fetch: (request) => node.fetch(request), discard: async () => {} },
    hasSession: () => node.hasSession,
    fault: () => node.fault,
    isLocked: () => node.isLocked,
    onChange: () => {},
    clock: {
      randomBytes: () => Uint8Array.of(255),
      steadyMs: () => node.nowMs,
      after: () => () => {},
      sleep: async (ms, signal) => {
        await turn()
        signal?.throwIfAborted()
        node.nowMs += ms
      },
    },
    log: () => {},
    bugs: { report: (_subject, error) => t.error(error) },
    trafficFailure: () => node.trafficFailure,
    ownBugs: () => new Map(node.bugs.map((subject) => [subject, 'injected'])),
    clusterBugs: () => ['the scheduler'],
  })
  t.teardown(() => upgrades.close())
  const describe = () => upgrades.describe({} as NodeDescription)
  const until = (ask: () => boolean) =>
    waitFor({ what: `${ask}`, timeoutMs: 30_000, everyMs: 1 }, ask)
  return Object.assign(node, {
    installation,
    describe,
    until,
    start: () => upgrades.start(),
    order: (more?: Partial<UpgradeOrder>) => {
      const order = more && {
        id: 'a',
        step: 'fetch',
        file,
        isRollback: false,
        monitorMs: 30_000,
        ...more,
      }
      upgrades.assign({ isComplete: true, upgrade: { order } } as Assignments)
    },
    reaches: async (state: string) => {
      await until(() => describe().executable?.attempt?.state === state)
      return describe().executable?.attempt
    },
  })
}

t.test('a node resumes a broken transfer, and restarts only when it is told to', async (t) => {
  const node = open(t)
  node.fetch = async ({ onProgress }) => {
    node.fetch = async () => ({ receivedBytes: 5 })
    onProgress(2)
    throw new CodedError('unavailable', 'no manager is reachable')
  }
  node.order({})
  t.match(await node.reaches('ready'), { id: 'a', receivedBytes: 7 })
  await node.until(() => node.nowMs > 10_000)
  t.same(node.calls, [])
  node.order({ step: 'restart' })
  await node.until(() => node.calls.length > 0)
  t.same(node.calls, ['begin a'])
})

t.test('an obstacle and a full disk are reported before anything stops', async (t) => {
  const node = open(t)
  node.obstacle = 'the executable is read-only'
  node.order({ step: 'restart' })
  t.match(await node.reaches('unable'), { reason: node.obstacle })
  node.obstacle = undefined
  node.fetch = async ({ path }) => {
    writeFileSync(path, 'the')
    throw new CodedError('disk-full', 'the disk is full')
  }
  node.order({ id: 'b', step: 'restart' })
  t.match(await node.reaches('failed'), { id: 'b', reason: 'the disk is full' })
  t.same([node.calls, existsSync(node.installation.newPath)], [[], false])
})

t.test('a rollback uses the previous executable only if it is unchanged', async (t) => {
  const node = open(t)
  writeFileSync(node.installation.oldPath, 'another file')
  node.order({ isRollback: true })
  t.match(await node.reaches('failed'), { reason: /agent\.old has changed.*--allow-downgrade/ })
  writeFileSync(node.installation.oldPath, 'the file')
  node.order({ id: 'b', isRollback: true })
  await node.reaches('ready')
  t.equal(readFileSync(node.installation.newPath, 'utf8'), 'the file')
})

t.test('an agent on trial reports the old level until the monitoring period is over', async (t) => {
  const node = open(t, running)
  t.match(node.describe(), { stateLevel: 3, executable: { attempt: { state: /^trial$/ } } })
  node.start()
  node.order({ step: 'hold' })
  await node.reaches('done')
  t.same([node.nowMs, node.calls, node.describe().stateLevel], [30_000, ['session'], 4])
})

t.test('a trial is abandoned with its reason', async (t) => {
  const cases = [
    { order: { step: 'lead' }, reason: /did not become the leader/ },
    { order: { step: 'hold' }, fault: 'the engine hangs', reason: /because the engine hangs/ },
    { order: { step: 'hold', id: 'b' }, reason: /the managers had ended the trial/ },
    { order: undefined, reason: /the managers had ended the trial/ },
  ] as const
  for (const { order, reason, ...more } of cases) {
    const node = Object.assign(open(t, running), more)
    node.start()
    node.order(order)
    await node.until(() => node.calls.length > 1)
    t.match(node.calls, ['session', reason])
  }
})

t.test('a trial fails on a bug only if the bug is new, and a rollback never does', async (t) => {
  const old = Object.assign(open(t), { bugs: ['the alerts'] })
  old.order({ step: 'restart' })
  await old.until(() => old.calls.length > 0)
  t.strictSame(old.knownBugs, ['the alerts', 'the scheduler'])
  const cases = [
    { bugs: ['the alerts', 'the scheduler'], isRollback: false, isConfirmed: true },
    { bugs: ['the alerts', 'the volume copies'], isRollback: false, isConfirmed: false },
    { bugs: ['the volume copies'], isRollback: true, isConfirmed: true },
  ]
  for (const { bugs, isRollback, isConfirmed } of cases) {
    const node = Object.assign(open(t, { ...running, knownBugs: old.knownBugs }), { bugs })
    node.start()
    node.order({ step: 'hold', isRollback })
    await node.until(() => node.calls.length > 1 || node.trial?.state === 'confirmed')
    t.equal(node.trial?.state, isConfirmed ? 'confirmed' : 'running')
    if (!isConfirmed) t.match(node.calls[1], /has a bug that affects the volume copies: injected/)
  }
})

t.test('a failed traffic process fails a trial, but not a rollback', async (t) => {
  for (const isRollback of [false, true]) {
    const node = Object.assign(open(t, running), { trafficFailure: 'it has crashed' })
    node.start()
    node.order({ step: 'hold', isRollback })
    await node.until(() => node.calls.length > 1 || node.trial?.state === 'confirmed')
    if (isRollback) t.equal(node.trial?.state, 'confirmed')
    else t.match(node.calls[1], /its traffic process failed: it has crashed/)
  }
})

t.test('the file is blamed only if the old agent reaches a manager immediately', async (t) => {
  const stateAfter = (connectMs: number, { isLocked = false, wasInterrupted = false } = {}) => {
    const node = Object.assign(open(t, { ...running, state: 'failed', wasInterrupted }), {
      isLocked,
    })
    node.start()
    node.nowMs += connectMs
    node.describe()
    node.order()
    node.nowMs += 60_000
    return node.describe().executable?.attempt?.state
  }
  t.equal(stateAfter(1_000), 'failed')
  t.equal(stateAfter(60_000), 'interrupted')
  t.equal(stateAfter(60_000, { isLocked: true }), 'failed')
  t.equal(stateAfter(1_000, { wasInterrupted: true }), 'interrupted')
})
