// Creates a single-node test cluster with an engine, an agent and the test images, and provides the
// queries that single-node tests share.

import type { Test } from 'tap'
import type { ProcessResult } from '../../../scripts/process.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { type Host, type Lab, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

export const web1 = 'nigelpoulton/ddd-web:1.0'
export const web2 = 'nigelpoulton/ddd-web:2.0'
export const shell = 'skep/shell:1'

/** The fields of the Docker Engine API's Task object that the tests read. */
export interface TaskJson {
  readonly ID: string
  readonly Slot: number
  readonly NodeID?: string
  readonly DesiredState: string
  readonly Spec: { readonly ContainerSpec: { readonly Image: string } }
  readonly Status: {
    readonly State: string
    readonly Message?: string
    readonly Err?: string
    readonly Timestamp: string
    readonly ContainerStatus?: { readonly ContainerID?: string; readonly PID?: number }
  }
}

/** The fields of the Docker Engine API's Service object that the tests read. */
export interface ServiceJson {
  readonly ID: string
  readonly Version: { readonly Index: number }
  readonly Spec: { readonly Name: string }
  readonly UpdateStatus?: { readonly State: string; readonly Message: string }
}

export interface OneNodeOptions {
  /** Whether to skip `swarm init`, so that the daemon is not part of a cluster. */
  readonly isFresh?: boolean
  readonly engineFlags?: readonly string[]
}

/**
 * Starts an agent without an engine and imports the test images. The agent is not part of a
 * cluster.
 */
export async function openBareNode(
  lab: Lab,
  host: Host,
  flags: readonly string[] = [],
): Promise<OneNode> {
  const agent = await startAgent(host, { flags })
  await importTestImages(agent)
  return new OneNode({ lab, agent })
}

/**
 * Opens a lab in which n1 runs an engine and an agent, and n2 is an empty host for clients. The
 * test's teardown closes the lab.
 */
export async function openOneNode(t: Test, options: OneNodeOptions = {}): Promise<OneNode> {
  const lab = await openLab({ hosts: 2 })
  t.teardown(() => lab.close())
  const engine = await startEngine(lab.host(0), { flags: options.engineFlags ?? [] })
  await importTestImages(engine)
  const agent = await startAgent(lab.host(0), { engine })
  const node = new OneNode({ lab, engine, agent })
  if (options.isFresh !== true) await node.must('swarm', 'init')
  return node
}

export class OneNode {
  readonly lab: Lab
  readonly agent: Agent
  readonly #engine: Engine | undefined

  constructor(parts: { lab: Lab; engine?: Engine; agent: Agent }) {
    this.lab = parts.lab
    this.#engine = parts.engine
    this.agent = parts.agent
  }

  /** The host that runs the engine and the agent. */
  get host(): Host {
    return this.agent.host
  }

  get engine(): Engine {
    if (this.#engine === undefined) throw new Error(`${this.host.name} has no engine`)
    return this.#engine
  }

  /** An empty host for running clients. */
  get client(): Host {
    return this.lab.host(1)
  }

  /** Runs the real docker CLI against the agent's socket. */
  docker(...args: readonly string[]): Promise<ProcessResult> {
    return docker({ host: this.agent.url }, ...args)
  }

  /** Runs the docker CLI and returns its standard output. Throws if the command fails. */
  must(...args: readonly string[]): Promise<string> {
    return mustDocker({ host: this.agent.url }, ...args)
  }

  /**
   * Works like `must`, but bypasses the agent and calls the engine. On a node without Docker, the
   * agent is the engine.
   */
  engineMust(...args: readonly string[]): Promise<string> {
    return mustDocker({ host: (this.#engine ?? this.agent).url }, ...args)
  }

  /** Creates a service without waiting for its tasks, and returns its ID. */
  create(name: string, ...args: readonly string[]): Promise<string> {
    return this.must('service', 'create', '--detach', '--name', name, ...args)
  }

  async service(name: string): Promise<ServiceJson> {
    return (await this.agent.json({ path: `/services/${name}` })) as ServiceJson
  }

  /**
   * Returns all tasks of the service, including its history, ordered by slot and then newest first.
   */
  async tasks(name: string): Promise<readonly TaskJson[]> {
    const filters = encodeURIComponent(JSON.stringify({ service: [name] }))
    const tasks = (await this.agent.json({ path: `/tasks?filters=${filters}` })) as TaskJson[]
    return tasks
      .map((task) => ({ task, key: String(task.Slot).padStart(8, '0') }))
      .sort((a, b) => (a.key < b.key ? -1 : a.key > b.key ? 1 : 0))
      .map(({ task }) => task)
  }

  async running(name: string): Promise<readonly TaskJson[]> {
    return (await this.tasks(name)).filter(isRunning)
  }

  /**
   * Waits until exactly `count` tasks are running. If `image` is given, all of them must use that
   * image.
   */
  async awaitRunning(
    name: string,
    want: { count: number; image?: string; timeoutMs?: number },
  ): Promise<readonly TaskJson[]> {
    const { count, image, timeoutMs = 60_000 } = want
    return waitFor(
      { what: `${count} running tasks of ${name}`, timeoutMs, describe: () => this.explain(name) },
      async () => {
        const tasks = await this.tasks(name)
        const wanted = tasks.filter((task) => task.DesiredState === 'running')
        const isAll = wanted.every(
          (task) => isRunning(task) && (image ?? imageOf(task)) === imageOf(task),
        )
        return isAll && wanted.length === count ? wanted : undefined
      },
    )
  }

  /** Waits until a line of `service ps --no-trunc` matches `wanted`, and returns the line. */
  async awaitPs(name: string, wanted: RegExp, timeoutMs = 60_000): Promise<string> {
    const what = `line ${wanted} of service ps ${name}`
    return waitFor({ what, timeoutMs, describe: () => this.explain(name) }, async () => {
      const lines = (await this.must('service', 'ps', '--no-trunc', name)).split('\n')
      return lines.find((line) => wanted.test(line))
    })
  }

  /** Removes the services and waits until the engine has removed their containers. */
  async remove(...names: readonly string[]): Promise<void> {
    await this.must('service', 'rm', ...names)
    await waitFor(
      { what: `removal of the containers of ${names.join(', ')}`, timeoutMs: 60_000 },
      async () => {
        const lists = await Promise.all(names.map((name) => this.containers(name)))
        return lists.every((list) => list.length === 0)
      },
    )
  }

  /** Returns the names of the service's containers in the engine, including stopped containers. */
  async containers(name: string): Promise<readonly string[]> {
    const filter = `label=com.docker.swarm.service.name=${name}`
    const text = await this.engineMust('ps', '-a', '--filter', filter, '--format', '{{.Names}}')
    return text === '' ? [] : text.split('\n')
  }

  /** Returns the service's tasks and the end of the agent's log, for use in a timeout message. */
  async explain(name: string): Promise<string> {
    const ps = await this.docker('service', 'ps', '--no-trunc', name)
    const log = this.agent.log().trimEnd().split('\n').slice(-15).join('\n')
    return `${ps.stdout}${ps.stderr}\n${log}`
  }
}

function isRunning(task: TaskJson): boolean {
  return task.Status.State === 'running'
}

export function imageOf(task: TaskJson): string {
  return task.Spec.ContainerSpec.Image
}
