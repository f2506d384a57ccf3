// Tests a cluster's metrics through the API and `agent top`. The cluster has a manager without
// Docker, a worker with Docker, and a worker with the released agent, which provides no metrics.
// The first point of a history takes a minute to appear, so the history is tested last.

import { request } from 'node:http'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import t from 'tap'
import type { History, Points, ServiceTrends, UsageSnapshot } from '../../../core/usage/usage.ts'
import { run } from '../../../scripts/process.ts'
import { type Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason, selectReleases } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 120_000
const lab = await openLab({ hosts: 3 })
const tmuxSocket = join(lab.directory, 'tmux.sock')
const tmux = async (...words: readonly string[]): Promise<string> =>
  (await run('tmux', ['-u', '-f', '/dev/null', '-S', tmuxSocket, ...words], { timeoutMs })).stdout
t.teardown(async () => {
  await tmux('kill-server')
  lab.close()
})
const flags = ['--runtime', 'embedded']
const [manager, engine] = await Promise.all([
  startAgent(lab.host(0), { flags }),
  startEngine(lab.host(1)),
])
const worker = await startAgent(lab.host(1), { engine })
for (const store of [manager, engine]) {
  for (const plan of [shellImage(), webImage('1.0')]) await importImage(store, plan)
}
const token = (): Promise<string> => manager.mustCli('token', 'worker', '-q')

const get = async <T>(query: string, agent: Agent = manager): Promise<T> =>
  (await agent.json({ path: `/skep/figures?${query}` })) as T

/** Follows the metrics stream and returns the first snapshot that satisfies `isWanted`. */
async function awaitUsage(
  query: string,
  isWanted: (usage: UsageSnapshot) => boolean,
): Promise<UsageSnapshot> {
  const path = `/skep/figures?follow=true&${query}`
  const call = request({ socketPath: manager.socket, path, signal: AbortSignal.timeout(timeoutMs) })
  let last = ''
  try {
    const body = await new Promise<NodeJS.ReadableStream>((resolve, reject) => {
      call.on('response', resolve).on('error', reject).end()
    })
    // The stream is aborted before it ends, which emits an error.
    body.on('error', () => undefined)
    const lines = createInterface(body).on('error', () => undefined)
    for await (last of lines) if (isWanted(JSON.parse(last))) return JSON.parse(last)
  } catch {
    // The error below reports the failure together with the last line.
  } finally {
    call.destroy()
  }
  throw new Error(`no snapshot satisfies ${isWanted}: ${last}`)
}

const serviceIn = ({ Services }: UsageSnapshot, name: string) =>
  Services.find(({ Name }) => Name === name)
const create = (name: string, ...words: readonly string[]): Promise<string> =>
  manager.mustCli('service', 'create', '--detach', '--no-resolve-image', '--name', name, ...words)

t.test('a node outside a cluster has no metrics', async (t) => {
  t.match(await manager.request({ path: '/skep/figures' }), {
    status: 503,
    body: /swarm init/,
  })
})

t.test('nodes without containers have current metrics but no history', async (t) => {
  await manager.mustCli('swarm', 'init')
  await worker.mustCli('join', await token())
  const { Nodes, Services, Missed, EveryMs } = await get<UsageSnapshot>('')
  t.match(Nodes, [
    { Name: 'n1', Tasks: 0, Cpu: Number, Sent: Number },
    { Name: 'n2', Disk: Number },
  ])
  t.same({ Services, Missed, EveryMs }, { Services: [], Missed: [], EveryMs: 2_000 })
  const { AtMs, SinceMs, Hour } = await get<History>('history=true&node=n2')
  t.same({ SinceMs, Hour }, { SinceMs: AtMs, Hour: { StepMs: 60_000 } })
})

/** A script that uses one second of CPU time, however busy the machine is. */
const burn = `trap 'exit 0' TERM
  (while read ns rest </proc/self/schedstat; [ $ns -lt 1000000000 ]; do :; done)
  dd if=/dev/zero of=/dev/shm/held bs=1M count=20; printf '\\033[31mburnt\\033]0;title\\007\\n'; sleep 1000 & wait`

t.test('replacement tasks appear in the metrics', async (t) => {
  await create('burner', '--mode', 'global', 'skep/shell:1', 'sh', '-c', burn)
  const haveBurnt = (usage: UsageSnapshot): boolean =>
    (serviceIn(usage, 'burner')?.Memory ?? 0) > 40 * 2 ** 20
  const burnt = await awaitUsage('service=burner', haveBurnt)
  // Both tasks are replaced before the first minute is over. Their usage must still appear in the
  // history.
  await manager.mustCli(
    'service',
    'update',
    '--detach',
    '--force',
    '--update-parallelism',
    '0',
    'burner',
  )
  const anew = await awaitUsage(
    'service=burner',
    (usage) =>
      haveBurnt(usage) && usage.Tasks.every(({ ID }) => burnt.Tasks.every((old) => old.ID !== ID)),
  )
  await create(
    'web',
    '--constraint',
    'node.hostname==n2',
    '--publish',
    '80:8080',
    'nigelpoulton/ddd-web:1.0',
  )
  await create('plain', '--constraint', 'node.hostname==n1', '--network', 'host', 'skep/shell:1')
  t.equal(serviceIn(anew, 'burner')?.Tasks, 2)
})

t.test(
  'service metrics are the sum over all tasks, and tasks are listed only on request',
  async (t) => {
    const usage = await awaitUsage(
      'service=burner',
      (one) => serviceIn(one, 'plain')?.Cpu !== undefined,
    )
    const sum = usage.Tasks.reduce((all, { Memory = 0 }) => all + Memory, 0)
    t.same(usage.Tasks.map(({ NodeID }) => NodeID).sort(), usage.Nodes.map(({ ID }) => ID).sort())
    t.ok(Math.abs(sum / (serviceIn(usage, 'burner')?.Memory ?? 0) - 1) < 0.002)
    t.equal(
      serviceIn(usage, 'plain')?.Sent,
      undefined,
      'traffic on the host network is counted only for the node',
    )
    t.same((await get<UsageSnapshot>('')).Tasks, [])
  },
)

t.test(
  'connections and bytes are counted where the task runs, whichever node accepts them',
  async (t) => {
    let isSeen = false
    const seen = awaitUsage('', (usage) => {
      const { Connections = 0, Sent = 0 } = serviceIn(usage, 'web') ?? {}
      return Connections > 0 && Sent > 0
    }).finally(() => {
      isSeen = true
    })
    await waitFor({ what: 'connections in the metrics', timeoutMs, everyMs: 300 }, async () => {
      await lab.host(0).fetch(`http://${lab.host(0).address}/`)
      return isSeen
    })
    t.equal(serviceIn(await seen, 'burner')?.Connections, undefined)
  },
)

t.test('a worker reports only its own metrics', async (t) => {
  const usage = await get<UsageSnapshot>('service=web', worker)
  t.match(usage, {
    IsAlone: true,
    Nodes: { length: 1, 0: { Name: 'n2', Tasks: 2 } },
    Tasks: { length: 1 },
  })
  const other = await worker.request({ path: '/skep/figures?history=true&node=n1' })
  t.match(other, { status: 404, body: /knows only its own usage/ })
})

t.test('invalid queries are rejected', async (t) => {
  const wrong = [
    ['follow=perhaps', 400, /invalid value for follow: perhaps/],
    ['service=nobody', 404, /service nobody not found/],
    ['history=true&node=nowhere', 404, /node nowhere not found/],
    ['node=n1', 400, /node= requires history=true/],
    ['history=true&follow=true', 400, /cannot be combined with follow or tasks/],
    ['history=true&node=n1&service=web', 400, /only one service or node, but 2 were given/],
  ] as const
  for (const [query, status, body] of wrong) {
    t.match(await manager.request({ path: `/skep/figures?${query}` }), { status, body }, query)
  }
  t.match(await manager.cli('top', 'nobody'), { code: 1, stderr: 'no such service: nobody' })
  t.match(await manager.cli('top', '--format', '{{.Name'), {
    code: 1,
    stdout: /^$/,
    stderr: /template/,
  })
})

t.test('without a terminal top prints once', async (t) => {
  const text = await manager.mustCli('top', 'burner')
  t.match(text, /^n1: 2 nodes, 3 services, .* \d\d:\d\d:\d\d\n\nNODE +STATUS +CPU +MEMORY +DISK/)
  t.match(text, /\nn1 \* +Ready +\d+% +[\d.]+ \/ [\d.]+ GB +\d+%!? +[\d.]+ \/ [\d.]+ .B\/s +2\n/)
  t.match(
    text,
    /\nburner +2\/2 +\d+% +4\d MB .*\n( {2}burner +n[12] +running +\d+% +2\d MB .*\n?){2}$/,
  )
  const formatted = await manager.mustCli(
    'top',
    '--format',
    '{{.Name}} {{.Running}} {{.MemUsage}}',
    'burner',
  )
  t.match(formatted, /^burner 2\/2 4\d MB$/)
})

t.test(
  'in a terminal, top handles keys and resizing, and restores the terminal on exit',
  async (t) => {
    const shows = async (pattern: RegExp): Promise<string> => {
      const look = () => tmux('capture-pane', '-p')
      return waitFor(
        { what: `screen with ${pattern}`, timeoutMs, everyMs: 100, describe: look },
        async () => {
          const screen = await look()
          return pattern.test(screen) && screen
        },
      )
    }
    const top = [...agentCommand(), '--host', manager.url, 'top'].join(' ')
    const line = `echo before; was=$(stty -g); ${top}; echo "ended $?"; [ $was = $(stty -g) ] && echo same; sleep 600`
    await tmux('new-session', '-d', '-x', '100', '-y', '20', 'sh', '-c', line)
    t.match(await shows(/burner +2\/2 +\d+% +4\d MB/), 'q quit   s sort   Enter logs   / filter')
    await tmux('resize-window', '-x', '42', '-y', '12')
    await shows(/^NODE +STATUS +CPU +MEMORY$/m)
    await tmux('send-keys', '/', 'b', 'u', 'Enter')
    t.notMatch(await shows(/\/ filter:/), /^web/m)
    await tmux('send-keys', 'Enter')
    await shows(/^Logs of burner.*\| burnt/s)
    t.notMatch(
      await tmux('display', '-p', '#{pane_title}'),
      /title/,
      'escape sequences in logs are not interpreted',
    )
    await tmux('send-keys', 'q')
    await shows(/^SERVICE/m)
    await tmux('send-keys', 'C-c')
    t.match(await shows(/ended \d+\n./), /^before\nended 0\nsame\n/)
    t.equal(await tmux('display', '-p', '#{alternate_on} #{cursor_flag} #{wrap_flag}'), '0 1 1\n')
  },
)

for (const release of selectReleases('521d9f5')) {
  const skip = (await releasedSkipReason(release)) ?? false
  t.test(
    'a node with the released agent is reported as missing, and the other nodes are shown',
    { skip },
    async (t) => {
      const command = await releasedCommand(join(lab.directory, 'released'), release)
      const old = await startAgent(lab.host(2), { command, flags })
      await old.mustCli(
        'swarm',
        'join',
        '--availability',
        'drain',
        '--token',
        await token(),
        manager.host.address,
      )
      const { Nodes } = await awaitUsage('', ({ Missed }) =>
        /too old.*upgrade it/.test(Missed[0]?.Reason ?? ''),
      )
      t.same(
        Nodes.map(({ Name }) => Name),
        ['n1', 'n2'],
      )
      t.match(await manager.cli('--host', old.url, 'top'), {
        code: 1,
        stderr: /too old to report resource usage: upgrade it/,
      })
      await old.mustCli('swarm', 'leave')
      await awaitUsage('', ({ Missed }) => Missed.length === 0)
      await manager.mustCli('node', 'rm', '--force', 'n3')
      await old.stop()
    },
  )
}

t.test('a disconnected node is reported as missing until it reconnects', async (t) => {
  lab.host(1).cut()
  const lost = await awaitUsage('', ({ Missed }) => Missed[0]?.Reason === 'the node is down')
  t.match(lost, { Nodes: { length: 1 }, Missed: [{ Name: 'n2' }] })
  t.match(await get<History>('history=true&service=web'), { Missed: [{ Name: 'n2' }] })
  const top = await manager.cli('top', '--format', '{{.Name}}')
  t.match(top, {
    code: 0,
    stderr: 'WARNING: Resource usage is not available for n2: the node is down',
  })
  lab.host(1).repair()
  await awaitUsage('', ({ Nodes }) => Nodes.length === 2)
  t.match(await get<History>('history=true&node=n2'), {
    Missed: { length: 0 },
  })
})

t.test(
  'on a metered link, metrics arrive every ten seconds and an unresponsive node is skipped',
  async (t) => {
    await manager.mustCli('swarm', 'update', '--link', 'metered')
    await awaitUsage('', ({ EveryMs }) => EveryMs === 10_000)
    worker.pause()
    const { Missed } = await get<History>('history=true&service=burner').finally(() =>
      worker.resume(),
    )
    t.match(Missed, [{ Name: 'n2', Reason: /^no response for 5 seconds$|down/ }])
  },
)

t.test('the history includes the usage of tasks that no longer exist', async (t) => {
  const sum = (points: Points = []): number =>
    points.reduce<number>((all, one) => all + (one ?? 0), 0)
  const {
    Hour,
    Day,
    SinceMs = 0,
    AtMs,
  } = await waitFor(
    {
      what: 'history with four seconds of CPU time from four tasks',
      timeoutMs: 240_000,
      everyMs: 1_000,
    },
    async () => {
      const history = await get<History>('history=true&service=burner')
      const areBothIn = history.Day.Memory?.some((bytes) => (bytes ?? 0) > 40 * 2 ** 20)
      return areBothIn === true && sum(history.Hour.Cpu) * 60 > 3.99 && history
    },
  )
  // The total can exceed four seconds, because a node that was down restarts its task.
  t.ok(sum(Hour.Cpu) * 60 < 9, `${sum(Hour.Cpu) * 60} s`)
  t.same([Hour.Cpu?.length, Day.Cpu?.length, Hour.Cpu?.[0]], [60, 288, null])
  t.ok(SinceMs <= AtMs - 60_000)
  t.match((await get<History>('history=true&node=n2')).Day, {
    Cpu: Array,
    Memory: Array,
    Disk: Array,
  })
  t.match((await get<ServiceTrends>('history=true')).Services[0], {
    Name: 'burner',
    Cpu: { length: 48 },
  })
})
