// A cluster for the tests of releases: four hosts, the first with Docker, on each an agent of some release;
// another one can take its place at any time, and goes on with what is there.

import { join } from 'node:path'
import type { Test } from 'tap'
import { Agent, agentCommand, sourceCommand } from '../../support/agent.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { releasedCommand } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from './cluster.ts'

/** What was released, what is here, and what may come: see later-agent.program.ts. */
export type Release = 'released' | 'present' | 'later'

/** What is read of a node (Docker Engine API: Node). */
interface NodeJson {
  readonly Description: { readonly Hostname?: string }
  readonly Status: { readonly State: string; readonly Message?: string }
  readonly ManagerStatus?: { readonly Leader?: boolean; readonly Reachability: string }
}

/** A busy machine takes long for each. */
const startTimeoutMs = 120_000

/** Nodes by their host names. */
type Nodes = ReadonlyMap<string, NodeJson>

export async function openMixedCluster(): Promise<MixedCluster> {
  const lab = await openLab({ hosts: 4 })
  try {
    const [node = '', ...rest] = sourceCommand
    const program = join(import.meta.dirname, '../../support/programs/later-agent.program.ts')
    const commands = {
      released: await releasedCommand(join(lab.directory, 'released')),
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

  /** Puts that agent in the place of the one on a host. */
  async put(place: number, release: Release): Promise<void> {
    await this.#agents[place]?.stop()
    const [engine] = place === 0 ? this.engines : []
    const options = { command: this.commands[release], startTimeoutMs }
    const agent = new Agent(this.lab.host(place), { ...options, ...(engine && { engine }) })
    this.#agents[place] = agent
    await agent.start()
  }

  /** The same where containers run: they run on, and the agent knows them. */
  async replace(t: Test, place: number, release: Release): Promise<void> {
    const before = await this.containers(place)
    await this.put(place, release)
    await this.awaitNodesOn(place === 3 ? 2 : place, (nodes) =>
      [...nodes.values()].every(({ Status }) => Status.State === 'ready'),
    )
    const what = `${release} agent on n${place + 1}: ${before.length} containers run on`
    t.same(await this.containers(place), before, what)
  }

  /** Ids of the containers of services on a host. */
  async containers(place: number): Promise<readonly string[]> {
    const filters = encodeURIComponent(JSON.stringify({ label: ['com.docker.swarm.task'] }))
    const list = await this.agent(place).json({ path: `/containers/json?filters=${filters}` })
    return (list as { Id: string }[]).map(({ Id }) => Id).sort()
  }

  /** Waits until the nodes, as that manager lists them, are so. */
  async awaitNodesOn(place: number, isSo: (nodes: Nodes) => boolean): Promise<void> {
    let last: unknown
    const describe = (): string => JSON.stringify(last, null, 1)
    await waitFor({ what: 'state of the nodes', timeoutMs: 60_000, describe }, async () => {
      const list = (await this.agent(place).json({ path: '/nodes' })) as NodeJson[]
      last = list.map((node) => [node.Description.Hostname, node.Status, node.ManagerStatus])
      return isSo(new Map(list.map((node) => [node.Description.Hostname ?? '', node])))
    })
  }

  /** Waits until that manager calls the other one so; undefined: it is none. */
  awaitManager(name: string, reachability: string | undefined, place: number): Promise<void> {
    return this.awaitNodesOn(place, (nodes) => {
      const node = nodes.get(name)
      return node !== undefined && node.ManagerStatus?.Reachability === reachability
    })
  }
}
