// Runs the node for the scaling benchmarks: the built agent as a single-node cluster with the
// built-in runtime. Polling would add to the measured CPU time, so the agent is queried only when
// it is idle.

import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import type { Host } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { builtAgent } from './contenders.ts'
import { cpuMs } from './process-usage.ts'
import { SwarmClient } from './swarm-client.ts'

/** The service settings that a scaling benchmark can choose. */
export interface ScalePlan {
  readonly name: string
  /** The default is one replica. */
  readonly replicas?: number
  readonly command?: readonly string[]
  readonly labels?: Readonly<Record<string, string>>
  readonly networks?: readonly string[]
  /** The published ports, each of which targets port 8080. */
  readonly ports?: readonly number[]
  readonly logOptions?: Readonly<Record<string, string>>
}

interface ListedTask {
  readonly Status: { readonly State: string; readonly ContainerStatus?: { readonly PID: number } }
}

const image = shellImage()
/** The agent counts as idle if it uses less than 10% of a core for this long. */
const restMs = 40
const timeoutMs = 180_000

export async function startScaleNode(host: Host): Promise<ScaleNode> {
  const agent = await startAgent(host, { command: [builtAgent()], env: daemonEnvironment })
  const node = new ScaleNode(agent)
  await node.client.init(host.address)
  await importImage(agent, image)
  return node
}

export class ScaleNode {
  readonly agent: Agent
  readonly client: SwarmClient
  /** The expected number of containers, by service name. */
  readonly #replicas = new Map<string, number>()

  constructor(agent: Agent) {
    this.agent = agent
    this.client = new SwarmClient({ socket: agent.socket })
  }

  get pid(): number {
    const { pid } = this.agent
    if (pid === undefined)
      throw new Error(`the agent has exited:\n${this.agent.log().slice(-2000)}`)
    return pid
  }

  async create(plan: ScalePlan): Promise<void> {
    const { name, replicas = 1, labels = {}, networks = [], ports = [], logOptions } = plan
    const command = plan.command ?? ['httpd', '-f', '-p', '8080', '-h', '/etc']
    await this.client.json('POST', '/services/create', {
      Name: name,
      Labels: labels,
      Mode: { Replicated: { Replicas: replicas } },
      EndpointSpec: { Ports: ports.map((port) => ({ TargetPort: 8080, PublishedPort: port })) },
      TaskTemplate: {
        ContainerSpec: {
          Image: `${image.name}:${image.tag}`,
          Command: command,
          StopSignal: 'SIGKILL',
        },
        Networks: networks.map((Target) => ({ Target })),
        ...(logOptions && { LogDriver: { Name: 'json-file', Options: logOptions } }),
      },
    })
    this.#replicas.set(name, replicas)
  }

  async remove(name: string): Promise<void> {
    await this.client.removeService(name)
    this.#replicas.delete(name)
  }

  async tasks(service: string): Promise<readonly ListedTask[]> {
    const filters = encodeURIComponent(JSON.stringify({ service: [service] }))
    return (await this.client.json('GET', `/tasks?filters=${filters}`)) as ListedTask[]
  }

  /** Waits until the agent is idle and the containers of these services are running. */
  async settle(services: readonly string[] = []): Promise<void> {
    await this.#rest()
    for (const name of services) {
      await waitFor({ what: `running tasks of ${name}`, timeoutMs, everyMs: 1 }, async () => {
        const running = (await this.tasks(name)).filter(({ Status }) => Status.State === 'running')
        if (running.length === this.#replicas.get(name)) return true
        await this.#rest()
        return false
      })
    }
  }

  async #rest(): Promise<void> {
    await waitFor({ what: 'idle agent', timeoutMs, everyMs: 0 }, async () => {
      const before = cpuMs(this.pid)
      await sleep(restMs)
      return cpuMs(this.pid) - before < restMs / 10
    })
  }

  /** Runs a program on the node's host and returns its output. Throws if the program fails. */
  async run(command: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await this.agent.host.run(command)
    if (code !== 0) throw new Error(`${command.join(' ')} exited with ${code}: ${stderr}`)
    return stdout
  }
}
