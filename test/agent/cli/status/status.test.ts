// Tests the output and the exit code of `agent status`.

import t, { type Test } from 'tap'
import { formatStatus } from '../../../../agent/cli/status/report.ts'
import { localCommands } from '../../../../agent/local/local-commands.ts'
import type { ClusterObject } from '../../../../core/object/object.ts'
import { plainTimeline } from '../../../../core/object/timeline.ts'
import type { Overview } from '../../../../core/status/overview.ts'
import { Store } from '../../../../core/store/store.ts'
import { berlin, cluster, manager, nowMs, worker } from '../../../core/status/objects.ts'
import { startApi, startCluster } from '../../api/api.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

process.env['TZ'] = 'UTC'

/** Starts the real API on a store with the given objects. */
async function openAgent(t: Test, objects: readonly ClusterObject[]) {
  const api = await startCluster()
  t.teardown(() => api.close())
  const store = new Store()
  store.restore(1, objects)
  Object.assign(api.backend, {
    read: async () => store.committed,
    stale: () => ({ view: store.committed, ageMs: 0 }),
    leaderTime: () => ({ nowMs, clusterMs: nowMs, timeline: plainTimeline, wrongClocks: [] }),
  })
  return (...args: readonly string[]) =>
    run(['-H', `unix://${api.socket}`, ...args], {}, localCommands)
}

t.test("status prints the manual's example, in every output format", async (t) => {
  const agent = await openAgent(t, berlin())
  t.same(await agent('status'), {
    exitCode: 1,
    err: '',
    out: `Cluster berlin: 3 problems

edge-3 has been down since 02:58.
  edge-3 rejoins automatically when it has power and a network connection.
  shop_report.1 is pending until edge-3 returns: no node satisfies node.labels.printer==yes.
  2 of 3 managers are reachable. If one more manager fails, the cluster loses quorum and you cannot make changes.

iot_collector.1 has failed 6 times: out of memory, limit 128 MiB.
  agent service update --limit-memory 256M iot_collector

edge-4 is running out of disk space: the disk is 93% full, with 1.9 GB free.
  - Free up space on edge-4, or enlarge its disk. "agent node exec edge-4 du -xh / | sort -h | tail -20" shows what uses the space.
  - If you can get its images again, you can DELETE ALL UNUSED IMAGES there with "agent node exec edge-4 agent image prune --all".
  agent node exec edge-4 agent image ls
`,
  })
  t.same(await agent('status', '-q'), { exitCode: 1, out: '', err: '' })
  t.same(await agent('status', '--format', '{{.Kind}} {{.Subject}} {{.Urgent}}'), {
    exitCode: 1,
    err: '',
    out: 'node edge-3 true\ntask-fails iot_collector.1 true\ndisk edge-4 false\n',
  })
  const [first = ''] = (await agent('status', '--format', 'json')).out.split('\n')
  t.match(JSON.parse(first), {
    Since: '2026-11-12T02:58:40Z',
    Follows: [/is pending until/, /managers/],
    Consequences: [/is pending until/, /managers/],
    Help: /rejoins automatically/,
    Advice: /rejoins automatically/,
  })
  t.equal(
    (await agent('service', 'ps', 'shop_report')).err,
    'WARNING: edge-3 has been down since 02:58.\n  edge-3 rejoins automatically when it has power and a network connection.\n  shop_report.1 is pending until edge-3 returns: no node satisfies node.labels.printer==yes.\n',
  )
})

t.test(
  'warnings are summarized in one line and do not count, and control characters are removed',
  async (t) => {
    const findings = [
      { level: 'limit', text: 'nobody sets the clock', remedy: 'timedatectl set-ntp true' },
    ] as const
    const nodes = [
      manager('n1', { says: { findings } }),
      worker('n2', { says: { findings, hostname: 'n2\x1b[2J' } }),
      ...['n3', 'n4'].map((id) => worker(id, { says: { findings, hostname: 'pi' } })),
    ]
    const agent = await openAgent(t, [cluster(), ...nodes])
    t.same(await agent('status'), {
      exitCode: 0,
      err: '',
      out: 'Cluster n1: no problems\n\nThere are warnings on n1, n2 [2J, 2 nodes named pi. To see them, run "agent node exec NODE agent doctor".\n',
    })
  },
)

t.test('the command follows the advice that introduces it', async (t) => {
  const row = {
    Kind: 'node',
    Message: 'n2 cannot connect.',
    Help: 'To print the token, run:',
    Command: 'agent token worker -q',
    Follows: [{ Message: 'db.1 is waiting.' }],
  }
  const overview = { Cluster: { Name: 'c' }, Conditions: [row], Transitions: [], Nodes: [] }
  const io = { env: {}, stdout: {} } as Parameters<typeof formatStatus>[1]
  t.match(
    formatStatus(overview as unknown as Overview, io).toString(),
    'run:\n  agent token worker -q\n  db.1 is waiting.\n',
  )
})

t.test('notes do not bury a problem', async (t) => {
  const Cluster = { Name: 'c', Notes: ['A.', 'B.', 'C.', 'D.', 'E.'] }
  const row = { Kind: 'node', Message: 'n2 is down.', Follows: [] }
  const show = (Conditions: readonly object[], hasAllNotes = false) => {
    const overview = { Cluster, Conditions, MoreConditions: 0, Transitions: [], Nodes: [] }
    return formatStatus(overview, { env: {}, stdout: {} }, { hasAllNotes }).toString()
  }
  t.match(show([row]), /down\.\n\nNotes \(3 of 5; "agent status --all".*\nA.\nB.\nC.\n$/)
  t.match(show([row], true), 'Notes:\nA.\nB.\nC.\nD.\nE.\n')
  t.match(show([{ ...row, Command: 'B.' }]), /3 of 4.*\nA.\nC./)
  t.match(show([]), 'no problems\n\nA.\nB.\nC.\nD.\nE.\n')
})

t.test('status fails if the agent is unreachable or too old', async (t) => {
  const api = await startApi()
  await api.close()
  const gone = await run(['-H', `unix://${api.socket}`, 'status'], {}, localCommands)
  t.match(gone, { exitCode: 1, err: 'Cannot connect to the Skep agent' })
  const old = await startApiServer({})
  t.teardown(() => old.close())
  t.match(await run(['-H', old.host, 'status'], {}, localCommands), {
    exitCode: 1,
    err: 'is an older agent or Docker',
  })
})
