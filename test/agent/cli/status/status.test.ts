// Tests the output and the exit code of `agent status`.

import t, { type Test } from 'tap'
import { localCommands } from '../../../../agent/local/local-commands.ts'
import type { ClusterObject } from '../../../../core/object/object.ts'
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
    leaderTime: () => ({ nowMs, wallMs: nowMs }),
  })
  return (...args: readonly string[]) =>
    run(['-H', `unix://${api.socket}`, ...args], {}, localCommands)
}

t.test('the night of the manual', async (t) => {
  const agent = await openAgent(t, berlin())
  t.same(await agent('status'), {
    exitCode: 1,
    err: '',
    out: `berlin: 3 things are wrong

edge-3 is down since 02:58
  shop_report.1 waits for it: no node meets node.labels.printer==yes
  2 of 3 managers are left: one more loss, and nothing can be changed
iot_collector.1 has failed 6 times: out of memory, limit 128 MiB
  agent service update --limit-memory 256M iot_collector
edge-4 has a disk 93 % full, 1.9 GB are left
  agent --host ssh://root@edge-4 image prune --all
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
    Follows: [/waits for it/, /managers/],
  })
  t.equal(
    (await agent('service', 'ps', 'shop_report')).err,
    'WARNING: edge-3 is down since 02:58\n  shop_report.1 waits for it: no node meets node.labels.printer==yes\n',
  )
})

t.test('limits of machines are shown once and are not wrong; names stay text', async (t) => {
  const findings = [
    { level: 'limit', text: 'nobody sets the clock', remedy: 'timedatectl set-ntp true' },
  ] as const
  const nodes = [
    manager('n1', { says: { findings } }),
    worker('n2', { says: { findings, hostname: 'n2\x1b[2J' } }),
  ]
  const agent = await openAgent(t, [cluster(), ...nodes])
  t.same(await agent('status'), {
    exitCode: 0,
    err: '',
    out: 'n1: all is well\n\nNot wrong, but a limit:\n  n1, n2 [2J: nobody sets the clock\n    timedatectl set-ntp true\n',
  })
})

t.test('it is wrong, too, that no agent answers, or an older one', async (t) => {
  const api = await startApi()
  await api.close()
  const gone = await run(['-H', `unix://${api.socket}`, 'status'], {}, localCommands)
  t.match(gone, { exitCode: 1, err: 'Cannot connect to the Skep agent' })
  const old = await startApiServer({})
  t.teardown(() => old.close())
  t.match(await run(['-H', old.host, 'status'], {}, localCommands), {
    exitCode: 1,
    err: 'is an older agent, or Docker',
  })
})
