// Runs a cluster whose clocks are years apart. Managers whose clocks are ahead and behind take
// turns as leader. No node trusts another node's clock, so the skew must not delay or reschedule
// any task.

import t from 'tap'
import { sourceCommand } from '../../support/agent.ts'
import { openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const yearMs = 365 * 86_400_000
/** The clock offset of each host: managers n1 to n3, then workers n4 and n5. */
const aheadMs = [0, 10 * yearMs, -10 * yearMs, -20 * yearMs, 3 * yearMs]
const managers = [0, 1, 2]

/** Returns the command that runs the agent from source with its clock shifted by `ms`. */
function commandAt(ms: number): readonly string[] {
  const [node = '', ...rest] = sourceCommand
  const source = `const real = Date.now; Date.now = () => real() + ${ms}`
  return [node, `--import=data:text/javascript,${encodeURIComponent(source)}`, ...rest]
}

const cluster = await openCluster(t, {
  managers: managers.length,
  workers: 2,
  agents: (place) => ({ command: commandAt(aheadMs[place] ?? 0) }),
})
const patient = ['sh', '-c', 'trap "exit 0" TERM; while :; do sleep 1 & wait $!; done']

async function containers(): Promise<readonly string[]> {
  return (await cluster.copies('web')).map(({ container }) => container).sort()
}

/**
 * Makes the given manager the leader. The third manager is stopped during a write, so it lacks a
 * log entry and cannot win the election after the current leader stops.
 */
async function lead(place: number): Promise<void> {
  const leader = await cluster.leader()
  if (leader === place) return
  const third = managers.find((each) => each !== leader && each !== place) ?? 0
  await cluster.agent(third).stop()
  await cluster.must(place, 'node', 'update', '--label-add', `led-by=n${place + 1}`, 'n1')
  await cluster.agent(leader).stop()
  await cluster.agent(third).start()
  await cluster.agent(leader).start()
  await cluster.awaitNodes(
    (lines) =>
      lines.every(({ status }) => status === 'Ready') &&
      lines.some(({ hostname, manager }) => hostname === `n${place + 1}` && manager === 'Leader'),
    { index: place },
  )
}

t.test('all nodes are Ready although their clocks show different years', async (t) => {
  const lines = await cluster.nodes()
  t.equal(lines.filter(({ status }) => status === 'Ready').length, 5)
  const years = cluster.agents.map((agent) => Number(/^(\d{4})-/m.exec(agent.log())?.[1]))
  const thisYear = new Date().getUTCFullYear()
  const off = years.map((year) => Math.sign(year - thisYear))
  t.same(off, [0, 1, -1, -1, 1])
})

t.test(
  'under every leader, tasks stay in place and crashed tasks follow their restart policy',
  async (t) => {
    // A long heartbeat period keeps a node from being marked Down while its daemon restarts on a busy
    // machine.
    await cluster.must(0, 'swarm', 'update', '--dispatcher-heartbeat', '20s')
    const flags = ['--detach', '--name', 'web', '--replicas', '5', '--restart-delay', '1s']
    await cluster.must(0, 'service', 'create', ...flags, shell, ...patient)
    await cluster.awaitRunning('web', 5)
    for (const place of [1, 2, 0]) {
      const before = await containers()
      await lead(place)
      await cluster.awaitRunning('web', 5, { index: place })
      t.same(await containers(), before, `no task moves when n${place + 1} becomes the leader`)
      // After a slot's second crash, the restart delay applies and is measured with the current
      // leader's clock.
      for (const round of ['first', 'second']) {
        const [victim] = (await cluster.copies('web')).filter(({ slot }) => slot === 'web.1')
        if (victim === undefined) throw new Error('web.1 has no container')
        await cluster.engines[victim.place]?.json({
          method: 'POST',
          path: `/containers/${victim.container}/kill`,
        })
        const isOther = {
          isSo: (list: readonly { readonly ID: string }[]) =>
            !list.some(({ ID }) => ID === victim.task),
        }
        await cluster.awaitRunning('web', 5, { index: place, timeoutMs: 30_000, ...isOther })
        t.pass(`${round} crash under n${place + 1}`)
      }
    }
  },
)

t.test('the ages of all tasks are based on one clock', async (t) => {
  const states = await cluster.must(0, 'service', 'ps', 'web', '--format', '{{.CurrentState}}')
  for (const state of states.split('\n')) {
    t.match(state, /(second|minute)s? ago$/, 'no timestamp is years old or in the future')
  }
})
