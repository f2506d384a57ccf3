// Sends seeded random invalid input to an agent from every external source: API clients, unknown
// peers, other nodes, containers, a registry, an engine and the kernel. Invalid input may only fail
// its own request, connection or task. The test fails if the agent exits, hits its uncaught error
// handler, stops responding, logs a programming error, or leaks memory or file descriptors.
// wrong-requests.test.ts covers each route with each role.
//
// SURFACES_SEED=N selects the seed (`make soak` picks a new one). SURFACES_ONLY=WORDS runs only the
// parts whose names contain WORDS. SURFACES_SECONDS=S sets the duration.

import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { numberedRandom } from '../../../core/base/random.ts'
import { type Agent, sourceCommand, startAgent } from '../../support/agent.ts'
import type { Daemon } from '../../support/daemon.ts'
import { startEngine } from '../../support/engine.ts'
import { sendInvalidRequest } from '../../support/fuzz/invalid-http.ts'
import { drawSyscallFault, withSyscallFaults } from '../../support/fuzz/syscall-faults.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { isBug } from '../../support/logged-bugs.ts'
import { waitFor } from '../../support/wait.ts'

const seed = Number(process.env['SURFACES_SEED'] ?? 1)
const seconds = Number(process.env['SURFACES_SECONDS'] ?? 20)
const only = process.env['SURFACES_ONLY'] ?? ''
t.comment(
  `to repeat this run: SURFACES_SEED=${seed} make test FILES=test/e2e/api/wrong-input.test.ts`,
)

// `examine` checks the logs for bugs after each part.
const lab = await openLab({ hosts: 3, expectsBugs: true })
t.teardown(() => lab.close())

const support = (name: string): string => join(import.meta.dirname, '../../support/programs', name)
const [node = '', ...flags] = sourceCommand.slice(0, -2)
const entry = sourceCommand.slice(-2)

/** Returns the command that starts the agent with a test program preloaded. */
function agentWith(program: string): readonly string[] {
  return [node, ...flags, '--import', support(program), ...entry]
}

/** Starts a test program on a host and waits until it prints "ready". */
async function startProgram(host: Host, name: string, ...args: readonly string[]): Promise<Daemon> {
  const label = `${name}-${args.at(-1)?.replaceAll(/\W/g, '') ?? ''}`
  const daemon = host.start(label, [node, ...flags, support(`${name}.program.ts`), ...args])
  await waitFor({ what: name, timeoutMs: 20_000, describe: () => daemon.log() }, () =>
    daemon.log().includes('ready'),
  )
  return daemon
}

/** Tracks the process ID and log of an agent between health checks. */
class MonitoredAgent {
  readonly agent: Agent
  #pid: number | undefined
  #logLength = 0

  constructor(agent: Agent) {
    this.agent = agent
    this.#pid = agent.pid
  }

  /** Sends a request and returns the response body, or an empty string if the request fails. */
  async ask(method: string, path: string, body?: unknown): Promise<string> {
    const ask = { method, path, body, timeoutMs: 2_000 }
    return this.agent.request(ask).then(
      (answer) => answer.body,
      () => '',
    )
  }

  /**
   * Fails the test if the agent is unhealthy, and restarts an agent that has exited for the next
   * test.
   */
  async examine(t: Test): Promise<void> {
    const repeat = `SURFACES_SEED=${seed} SURFACES_ONLY='${t.name}' make test FILES=test/e2e/api/wrong-input.test.ts`
    // A request may have restarted the agent, which then loads all its source files again.
    const what = { what: 'answer', timeoutMs: 120_000 }
    const isWell = await waitFor(what, async () => {
      return this.agent.pid === undefined || (await this.ask('GET', '/_ping')) === 'OK'
    }).catch(() => false)
    const news = this.agent.log().slice(this.#logLength).split('\n')
    // The agent cannot know that a request has failed because of an injected fault.
    const isInjected = (line: string): boolean =>
      t.name.includes('failing system calls') && / (engine|http)\.failed /.test(line)
    const faults = news.filter(
      (line) =>
        /agent\.fatal|stack="(Type|Range|Reference)Error/.test(line) ||
        (isBug(line) && !isInjected(line)),
    )
    t.same(faults, [], `no fatal error or bug is logged; ${repeat}`)
    t.equal(this.agent.pid, this.#pid, `the agent has not exited; ${repeat}`)
    t.ok(isWell, `the agent responds; ${repeat}`)
    if (this.agent.pid === undefined) await this.agent.start()
    this.#pid = this.agent.pid
    this.#logLength = this.agent.log().length
  }
}

/**
 * Runs one part of the test. It creates the test objects first and checks the agent's health
 * afterwards.
 */
async function surface(name: string, run: (t: Test) => Promise<void>): Promise<void> {
  if (!name.includes(only)) return
  await t.test(name, async (t) => {
    // Random requests may have removed or renamed the image.
    await importImage(patient.agent, shellImage('shell'))
    await createTestObjects(patient)
    await run(t)
    await patient.examine(t)
  })
}

/**
 * Calls `act` repeatedly from `atOnce` concurrent loops for a share of the total time. Returns the
 * number of calls.
 */
async function repeatFor(
  share: number,
  atOnce: number,
  act: (turn: number) => Promise<unknown>,
): Promise<number> {
  const untilMs = performance.now() + share * seconds * 1_000
  let turns = 0
  const client = async (): Promise<void> => {
    while (performance.now() < untilMs) await act(turns++)
  }
  await Promise.all(Array.from({ length: atOnce }, client))
  return turns
}

const script = "httpd -p 8080 -h /etc; trap 'exit 0' TERM; while :; do echo line; sleep 0.2; done"
const ports = [
  { TargetPort: 8080, PublishedPort: 8080 },
  { TargetPort: 53, PublishedPort: 8053, Protocol: 'udp' },
]

/**
 * Creates the cluster, a network, a service with published ports and a container, unless they
 * already exist.
 */
async function createTestObjects(patient: MonitoredAgent): Promise<void> {
  const isMember = (await patient.ask('GET', '/info')).includes('"LocalNodeState":"active"')
  if (!isMember) {
    await patient.ask('POST', '/swarm/leave?force=1')
    await patient.ask('POST', '/swarm/init', { ListenAddr: '0.0.0.0' })
  }
  const network = { Name: 'net', Driver: 'overlay', Attachable: true }
  await patient.ask('POST', '/networks/create', network)
  await patient.ask('POST', '/services/create', {
    Name: 'web',
    Mode: { Global: {} },
    EndpointSpec: { Ports: ports },
    TaskTemplate: {
      ContainerSpec: { Image: 'shell:1', Command: ['sh', '-c', script] },
      Networks: [{ Target: 'net' }],
      RestartPolicy: { Delay: 1e8 },
    },
  })
  const HostConfig = { NetworkMode: 'net' }
  const talk = { Image: 'shell:1', Cmd: ['sh', '-c', script], HostConfig }
  await patient.ask('POST', '/containers/create?name=talk', talk)
  await patient.ask('POST', '/containers/talk/start')
}

const [host, dockerHost, liarHost] = [lab.host(0), lab.host(1), lab.host(2)]
const probePath = join(host.directory, 'memory')
const patient = new MonitoredAgent(
  await startAgent(host, {
    command: agentWith('memory-probe.program.ts'),
    env: { MEMORY_PROBE: probePath },
  }),
)
await importImage(patient.agent, shellImage('shell'))
await createTestObjects(patient)

await surface('the agent survives invalid API requests', async (t) => {
  const count = await repeatFor(0.2, 8, (turn) => {
    return sendInvalidRequest(patient.agent.socket, numberedRandom(seed + turn))
  })
  t.comment(`${count} requests`)
})

await surface('the agent survives garbage on its ports and DNS server', async (t) => {
  const { address } = host
  const tokens = JSON.parse((await patient.ask('GET', '/swarm')) || '{}')['JoinTokens']
  const plan = { seed, seconds: 0.1 * seconds, token: tokens?.['Worker'] }
  const places = {
    tcp: [`${address}:2377`, `${address}:8080`],
    udp: [`${address}:2377`, `${address}:8053`],
  }
  const inspected = JSON.parse((await patient.ask('GET', '/containers/talk/json')) || '{}')
  const pid = String(inspected['State']?.['Pid'] ?? 0)
  const program = [node, ...flags, support('strangers.program.ts')]
  const inside = { ...plan, token: undefined, tcp: ['127.0.0.11:53'], udp: ['127.0.0.11:53'] }
  const ended = await Promise.all([
    dockerHost.run([...program, JSON.stringify({ ...plan, ...places })], 120_000),
    host.run(
      ['nsenter', `--target=${pid}`, '--net', '--', ...program, JSON.stringify(inside)],
      120_000,
    ),
  ])
  for (const { code, stdout, stderr } of ended) {
    t.equal(code, 0, stderr)
    t.comment(stdout.trim())
  }
})

await surface('the agent survives arbitrary container output and exits', async (t) => {
  const programs = [
    'head -c 2000000 /dev/urandom',
    'yes | tr -d "\\n" | head -c 3000000',
    'printf "\\033]0;x\\007\\033[2J\\000\\377\\376"; exit 255',
    'sh -c "kill -SEGV \\$\\$"; while :; do echo x; done & sleep 0.2; exit 3',
    'rm -rf /bin; exec /bin/sh',
  ]
  const count = await repeatFor(0.1, 3, async (turn) => {
    const [name, isTerminal] = [`odd-${turn}`, turn % 2 === 0]
    const Cmd = ['sh', '-c', programs[turn % programs.length]]
    const HostConfig = { AutoRemove: turn % 3 === 0 }
    const body = { Image: 'shell:1', Cmd, Tty: isTerminal, HostConfig }
    await patient.ask('POST', `/containers/create?name=${name}`, body)
    const heard = patient.ask('POST', `/containers/${name}/attach?stream=1&stdout=1&logs=1`)
    await patient.ask('POST', `/containers/${name}/start`)
    await patient.ask('GET', `/containers/${name}/logs?stdout=1&stderr=1&follow=1`)
    await heard
    await patient.ask('DELETE', `/containers/${name}?force=1`)
  })
  t.comment(`${count} containers`)
})

await surface('the agent survives invalid registry responses', async (t) => {
  const registry = await startProgram(host, 'registry')
  const target = /ready (\S+)/.exec(registry.log())?.[1] ?? ''
  const proxy = await startProgram(host, 'crooked-proxy', '127.0.0.1:5001', target, String(seed))
  proxy.signal('SIGUSR2')
  const name = '127.0.0.1:5001/shop/web'
  let pulled = 0
  const count = await repeatFor(0.1, 4, async (turn) => {
    const said = await patient.ask('POST', `/images/create?fromImage=${name}&tag=1`)
    if (said.includes('Status: ')) pulled++
    await patient.ask('GET', `/distribution/${encodeURIComponent(`${name}:1`)}/json`)
    if (turn % 2 === 0) await patient.ask('DELETE', `/images/${name}:1?force=1`)
  })
  t.comment(`${count} pulls, of which ${pulled} succeeded`)
  await Promise.all([proxy.kill(), registry.kill()])
})

await surface('the agent survives invalid messages from a member', async () => {
  const liar = await startAgent(liarHost, {
    command: agentWith('liar.program.ts'),
    env: { LIAR_SEED: String(seed) },
  })
  await liar.mustCli('join', await patient.agent.mustCli('token', 'worker', '-q'))
  const { Swarm } = (await liar.json({ path: '/info' })) as { Swarm: { NodeID: string } }
  // Falling back to process ID 0 would signal the whole process group of this test.
  if (liar.pid === undefined) throw new Error('the faulty member has exited')
  process.kill(liar.pid, 'SIGUSR2')
  await repeatFor(0.15, 1, async (turn) => {
    await Promise.all([
      ...[
        '/services/web/logs?stdout=1&tail=5',
        '/tasks',
        '/nodes',
        '/services/web?ingress=true',
      ].map((path) => patient.ask('GET', path)),
      patient.ask('GET', `/skep/nodes/${Swarm.NodeID}/logs?tail=3`),
      liar.request({ path: '/info', timeoutMs: 1_000 }).catch(() => undefined),
      liarHost.run(['curl', '-s', '--max-time', '1', 'http://127.0.0.1:8080/passwd']),
      redeploy(patient, turn),
    ])
  })
  await liar.kill()
})

/** Forces new tasks on every fifth turn, so that the nodes have more status changes to report. */
async function redeploy(patient: MonitoredAgent, turn: number): Promise<void> {
  const { Version, Spec } = JSON.parse((await patient.ask('GET', '/services/web')) || '{}')
  if (Spec === undefined || turn % 5 > 0) return
  Spec.TaskTemplate.ForceUpdate = turn
  await patient.ask('POST', `/services/web/update?version=${Version.Index}`, Spec)
}

await surface('the agent survives failing system calls', async (t) => {
  const random = numberedRandom(seed)
  let refused = 0
  const count = await repeatFor(0.25, 1, async (turn) => {
    const { pid } = patient.agent
    if (pid === undefined) return
    const wrong = drawSyscallFault(random)
    const work = (): Promise<unknown> =>
      Promise.all([runContainerLifecycle(patient, turn), look(patient)])
    refused += await withSyscallFaults(pid, wrong, {
      tracePath: join(host.directory, 'trace'),
      work,
    })
    if (patient.agent.pid === undefined) t.fail(`the agent has exited: ${wrong}`)
  })
  t.comment(`${refused} system calls failed in ${count} rounds`)
})

/** Creates, starts, uses and removes one container. */
async function runContainerLifecycle(patient: MonitoredAgent, turn: number): Promise<void> {
  const path = `/containers/life-${turn}`
  const HostConfig = {
    Binds: ['data:/data'],
    PortBindings: { '80/tcp': [{}] },
    AutoRemove: turn % 2,
  }
  const body = { Image: 'shell:1', Cmd: ['sh', '-c', 'echo hello; sleep 0.1'], HostConfig }
  await patient.ask('POST', `/containers/create?name=life-${turn}`, body)
  await patient.ask('POST', `${path}/start`)
  const made = await patient.ask('POST', `${path}/exec`, { Cmd: ['true'], AttachStdout: true })
  await patient.ask('POST', `/exec/${/[0-9a-f]{64}/.exec(made)?.[0]}/start`, {})
  await patient.ask('GET', `${path}/logs?stdout=1`)
  await patient.ask('GET', `${path}/archive?path=/etc/passwd`)
  await patient.ask('DELETE', `${path}?force=1`)
}

/** Exercises the agent's other features concurrently. */
async function look(patient: MonitoredAgent): Promise<void> {
  const config = { Name: `c${performance.now()}`, Data: 'YQ==' }
  await Promise.all([
    ...['/info', '/services/web/logs?stdout=1', '/networks', '/system/df', '/events?until=1'].map(
      (path) => patient.ask('GET', path),
    ),
    patient.ask('POST', '/configs/create', config),
    patient.ask('POST', '/images/create?fromImage=127.0.0.1:5001/none&tag=1'),
    patient.agent.host.run(['curl', '-s', '--max-time', '1', 'http://127.0.0.1:8080/passwd']),
    patient.ask('POST', '/containers/talk/exec', { Cmd: ['nslookup', 'nosuchname'] }),
  ])
}

await surface('the agent survives invalid engine responses', async (t) => {
  const engine = await startEngine(dockerHost)
  await importImage(engine, shellImage('shell'))
  const socket = join(dockerHost.directory, 'crooked.sock')
  const proxy = await startProgram(dockerHost, 'crooked-proxy', socket, engine.socket, String(seed))
  const flags = ['--docker-host', `unix://${socket}`]
  const other = new MonitoredAgent(await startAgent(dockerHost, { flags }))
  await createTestObjects(other)
  proxy.signal('SIGUSR2')
  const count = await repeatFor(0.2, 2, async (turn) => {
    await Promise.all([runContainerLifecycle(other, turn), look(other), redeploy(other, turn)])
  })
  t.comment(`${count} rounds`)
  await other.examine(t)
  await other.agent.kill()
})

await surface('invalid requests leak no memory or file descriptors', async (t) => {
  const measure = async (): Promise<{ readonly megabytes: number; readonly files: number }> => {
    const { pid } = patient.agent
    await sleep(300)
    rmSync(probePath, { force: true })
    process.kill(pid ?? 0, 'SIGWINCH')
    const bytes = await waitFor({ what: 'size of the heap', timeoutMs: 10_000 }, () => {
      return Number(readFileSync(probePath, 'utf8'))
    })
    return { megabytes: bytes / 1e6, files: readdirSync(`/proc/${pid}/fd`).length }
  }
  const turns = 150
  const sizes = []
  for (let round = 0; round < 5; round++) {
    // Every round repeats the same requests, so objects from the first round are not created again.
    let turn = 0
    const client = async (): Promise<void> => {
      // A restart would hide a leak, and the restarting agent would ignore the probe's signal.
      while (turn < turns) {
        const random = numberedRandom(seed + turn++)
        await sendInvalidRequest(patient.agent.socket, random, '/skep/restart')
      }
    }
    await Promise.all(Array.from({ length: 8 }, client))
    sizes.push(await measure())
  }
  t.comment(JSON.stringify(sizes))
  // One-time allocations, such as compiled code and pools, are complete after two rounds.
  const [, , early, , late] = sizes
  const [grown, opened] = [
    (late?.megabytes ?? Infinity) - (early?.megabytes ?? 0),
    (late?.files ?? Infinity) - (early?.files ?? 0),
  ]
  // The limit allows 10 kB per request, because the changes that the requests make stay in the Raft
  // log.
  t.ok(grown < 3, `${grown} MB more after ${2 * turns} requests`)
  t.ok(opened < 5, `${opened} more files are open`)
})
