// Creates a test cluster whose nodes use the built-in runtime, and in which the agent of any node
// can be replaced with another version.

import type { Test } from 'tap'
import { Agent, agentCommand } from '../../support/agent.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { type ReleasedCommit, releasedCommand } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from './cluster.ts'

export interface BareClusterOptions {
  readonly managers: number
  readonly workers: number
  /** The release with which all nodes start. The default is the agent in this checkout. */
  readonly release?: ReleasedCommit
  /** Set by a test that provokes the errors that otherwise count as bugs. */
  readonly expectsBugs?: boolean
}

/** An agent can take a long time to start on a busy machine. */
const startTimeoutMs = 120_000

/** Forms the cluster and imports `web1` on every node. The test's teardown closes the lab. */
export async function openBareCluster(t: Test, options: BareClusterOptions): Promise<BareCluster> {
  const { managers, workers, release, expectsBugs = false } = options
  const lab = await openLab({ hosts: managers + workers, expectsBugs })
  t.teardown(() => lab.close())
  const command =
    release === undefined
      ? agentCommand()
      : await releasedCommand(`${lab.directory}/released`, release)
  const cluster = new BareCluster(lab)
  await Promise.all(
    lab.hosts.map(async (_, place) => {
      await cluster.start(place, command)
      await importImage(cluster.agent(place), webImage('1.0'))
    }),
  )
  for (const place of lab.hosts.keys()) {
    if (place === 0) await cluster.must(0, 'swarm', 'init')
    else {
      const role = place < managers ? 'manager' : 'worker'
      await cluster.must(place, 'join', await cluster.must(0, 'token', role, '-q'))
    }
  }
  await cluster.awaitAllReady()
  return cluster
}

export class BareCluster extends Cluster {
  readonly #agents: Agent[]

  constructor(lab: Lab) {
    const agents: Agent[] = []
    super({ lab, agents, engines: [] })
    this.#agents = agents
  }

  /** Always uses the current command line client, because a released one runs slowly from source. */
  override must(index: number, ...args: readonly string[]): Promise<string> {
    return new Agent(this.lab.host(index), {}).mustCli(...args)
  }

  /** Starts an agent on a host whose previous agent, if any, has stopped. */
  async start(place: number, command = agentCommand()): Promise<void> {
    const agent = new Agent(this.lab.host(place), { command, startTimeoutMs })
    this.#agents[place] = agent
    await agent.start()
  }

  /** Waits until all nodes are ready and all managers are reachable. */
  async awaitAllReady(index = 0): Promise<void> {
    // Without a leader, a manager lists its last known state, in which all nodes may be ready.
    await waitFor({ what: 'a leader', timeoutMs: 60_000 }, async () => {
      const { code, stderr } = await this.cli(index, 'node', 'ls')
      return code === 0 && !stderr.includes('no reachable leader')
    })
    await this.awaitNodes(
      (lines) =>
        lines.length === this.lab.hosts.length &&
        lines.every(({ status, manager }) => status === 'Ready' && manager !== 'Unreachable'),
      { index },
    )
  }

  /** Returns the IDs and states of all tasks, including finished ones. */
  async tasks(index = 0): Promise<readonly string[]> {
    const tasks = (await this.agent(index).json({ path: '/tasks' })) as {
      readonly ID: string
      readonly Status: { readonly State: string }
    }[]
    return tasks.map(({ ID, Status }) => `${ID} ${Status.State}`).sort()
  }

  /** Requests /_ping through the socket at this path in the only container of a service. */
  async pingFrom(place: number, service: string, path: string): Promise<string> {
    const agent = this.agent(place)
    const filters = JSON.stringify({ label: [`com.docker.swarm.service.name=${service}`] })
    const listed = await agent.json({
      path: `/containers/json?filters=${encodeURIComponent(filters)}`,
    })
    const [{ Id }] = listed as [{ readonly Id: string }]
    const { State } = (await agent.json({ path: `/containers/${Id}/json` })) as {
      readonly State: { readonly Pid: number }
    }
    const socket = `/proc/${State.Pid}/root${path}`
    const curl = ['curl', '--silent', '--show-error', '--unix-socket', socket, 'http://agent/_ping']
    const { stdout, stderr } = await agent.host.run(curl)
    return stdout + stderr
  }
}
