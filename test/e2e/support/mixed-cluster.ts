// Creates a cluster of four hosts for tests that mix agent versions. Only the first host has
// Docker. The agent on any host can be replaced with another version, which takes over the existing
// state.

import { join } from 'node:path'
import type { Test } from 'tap'
import { Agent, agentCommand, sourceCommand } from '../../support/agent.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { type ReleasedCommit, releasedExecutable } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from './cluster.ts'

/**
 * The released agent, the agent in this checkout, or a simulated future agent (see
 * later-agent.program.ts).
 */
export type Release = 'released' | 'present' | 'later'

/** The fields of the Docker Engine API's Node object that the tests read. */
interface NodeJson {
  readonly Description: { readonly Hostname?: string }
  readonly Status: { readonly State: string; readonly Message?: string }
  readonly ManagerStatus?: { readonly Leader?: boolean; readonly Reachability: string }
}

/** An agent can take a long time to start on a busy machine. */
const startTimeoutMs = 120_000

/** Nodes by their host names. */
type Nodes = ReadonlyMap<string, NodeJson>

export async function openMixedCluster(commit: ReleasedCommit): Promise<MixedCluster> {
  const released = [await releasedExecutable(commit)]
  const lab = await openLab({ hosts: 4 })
  try {
    const [node = '', ...rest] = sourceCommand
    const program = join(import.meta.dirname, '../../support/programs/later-agent.program.ts')
    const commands = {
      released,
      present: agentCommand(),
      later: [node, '--import', program, ...rest],
    }
    const engine = await startEngine(lab.host(0))
    await importTestImages(engine)
    return new MixedCluster({ lab, engine, commands })
  } catch (error) {
    lab.close()
    throw error
  }
}

export class MixedCluster extends Cluster {
  readonly commands: Readonly<Record<Release, readonly string[]>>
  readonly #agents: Agent[]

  constructor(parts: { lab: Lab; engine: Engine; commands: MixedCluster['commands'] }) {
    const agents: Agent[] = []
    super({ lab: parts.lab, agents, engines: [parts.engine] })
    this.#agents = agents
    this.commands = parts.commands
  }

  /** Stops the agent on a host, if there is one, and starts the given version. */
  async put(place: number, release: Release): Promise<void> {
    await this.#agents[place]?.stop()
    const [engine] = place === 0 ? this.engines : []
    const options = { command: this.commands[release], startTimeoutMs }
    const agent = new Agent(this.lab.host(place), { ...options, ...(engine && { engine }) })
    this.#agents[place] = agent
    await agent.start()
  }

  /** Replaces the agent like `put`, and checks that the host's containers keep running. */
  async replace(t: Test, place: number, release: Release): Promise<void> {
    const before = await this.containers(place)
    await this.put(place, release)
    await this.awaitNodesOn(place === 3 ? 2 : place, (nodes) =>
      [...nodes.values()].every(({ Status }) => Status.State === 'ready'),
    )
    const what = `${release} agent on n${place + 1}: ${before.length} containers keep running`
    t.same(await this.containers(place), before, what)
  }

  /** Returns the IDs of the service containers on a host. */
  async containers(place: number): Promise<readonly string[]> {
    const filters = encodeURIComponent(JSON.stringify({ label: ['com.docker.swarm.task'] }))
    const list = await this.agent(place).json({ path: `/containers/json?filters=${filters}` })
    return (list as { Id: string }[]).map(({ Id }) => Id).sort()
  }

  /** Waits until a manager's list of nodes satisfies `isSo`. */
  async awaitNodesOn(place: number, isSo: (nodes: Nodes) => boolean): Promise<void> {
    let last: unknown
    const describe = (): string => JSON.stringify(last, null, 1)
    await waitFor({ what: 'state of the nodes', timeoutMs: 60_000, describe }, async () => {
      const list = (await this.agent(place).json({ path: '/nodes' })) as NodeJson[]
      last = list.map((node) => [node.Description.Hostname, node.Status, node.ManagerStatus])
      return isSo(new Map(list.map((node) => [node.Description.Hostname ?? '', node])))
    })
  }

  /**
   * Waits until a manager reports the given reachability for the named node. `undefined` means that
   * the node is not a manager.
   */
  awaitManager(name: string, reachability: string | undefined, place: number): Promise<void> {
    return this.awaitNodesOn(place, (nodes) => {
      const node = nodes.get(name)
      return node !== undefined && node.ManagerStatus?.Reachability === reachability
    })
  }
}
