// Provides three sites in one lab on which a test can run the same Compose project:
//
//   n1       Docker Compose, which is the reference
//   n2, n3   a Skep cluster on Docker
//   n4, n5   a Skep cluster on the built-in runtime
//
// A project is copied only to the first host of a site, and is deployed from its directory there.

import { cpSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { composeRoot } from '../../../scripts/lab/engines.ts'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { type Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { type ImagePlan, importImage } from '../../support/images/images.ts'
import { type Host, type Lab, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

export const projectsDirectory = join(import.meta.dirname, '../fixtures/projects')

export interface Sites {
  readonly reference: Site
  readonly clusters: readonly Site[]
}

export interface Container {
  readonly id: string
  readonly host: Host
  /** Runs a shell script in the container, and returns its standard output and standard error. */
  readonly shell: (script: string) => Promise<string>
}

interface ContainerJson {
  readonly Id: string
  readonly Labels: Readonly<Record<string, string>>
}

/** Opens a lab for `startSites`. The first run builds a root directory, which takes minutes. */
export async function openSitesLab(): Promise<Lab> {
  return openLab({ hosts: 5, root: await composeRoot() })
}

/** Starts the engines and agents of all sites, and gives each of them the images. */
export async function startSites(lab: Lab, images: readonly ImagePlan[]): Promise<Sites> {
  const withImages = async <T extends Engine | Agent>(daemon: T): Promise<T> => {
    for (const image of images) await importImage(daemon, image)
    return daemon
  }
  const compose = async (): Promise<Site> =>
    new Site('Docker Compose', [await withImages(await startDocker(lab.host(0)))])
  const cluster = async (name: string, first: number, hasDocker: boolean): Promise<Site> => {
    const start = async (host: Host): Promise<Agent> =>
      withImages(await startAgent(host, hasDocker ? { engine: await startDocker(host) } : {}))
    const [manager, worker] = await Promise.all([
      start(lab.host(first)),
      start(lab.host(first + 1)),
    ])
    await manager.mustCli('init', '--acme', 'off')
    await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
    await waitFor({ what: `two ready nodes of ${name}`, timeoutMs: 60_000 }, async () => {
      const states = await manager.mustCli('node', 'ls', '--format', '{{.Status}}')
      return states === 'Ready\nReady'
    })
    return new Site(name, [manager, worker])
  }
  const [reference, ...clusters] = await Promise.all([
    compose(),
    cluster('Skep on Docker', 1, true),
    cluster('Skep on the built-in runtime', 3, false),
  ])
  return { reference, clusters }
}

/** Starts an engine that supports CDI and has its socket at the usual path. */
async function startDocker(host: Host): Promise<Engine> {
  const engine = await startEngine(host, { config: { features: { cdi: true } } })
  symlinkSync(engine.socket, host.pathOf('/run/docker.sock'))
  return engine
}

export class Site {
  readonly name: string
  readonly daemons: readonly (Engine | Agent)[]
  /** The engine or manager on the host that has the projects. */
  readonly first: Engine | Agent

  constructor(name: string, daemons: readonly [Engine | Agent, ...Agent[]]) {
    this.name = name
    this.daemons = daemons
    this.first = daemons[0]
  }

  get isSkep(): boolean {
    return 'cli' in this.first
  }

  /** Copies a project to /srv on the first host. No other host can see that directory. */
  copy(project: string): void {
    const target = this.first.host.pathOf(`/srv/${project}`)
    cpSync(join(projectsDirectory, project), target, { recursive: true })
  }

  /** Runs `docker compose ARGS` or `agent ARGS` in a project's directory, with few variables. */
  run(project: string, ...args: readonly string[]): Promise<ProcessResult> {
    const { host, url } = this.first
    const [program = '', ...rest] = [
      ...[...host.enter, 'env', '--ignore-environment', `--chdir=/srv/${project}`],
      ...['PATH=/usr/sbin:/usr/bin', 'HOME=/root', `DOCKER_HOST=${url}`, `AGENT_HOST=${url}`],
      ...[`MACHINE_ADDRESS=${host.address}`, 'SHELL_WINS=from the shell'],
      ...(this.isSkep ? agentCommand() : ['docker', 'compose']),
      ...args,
    ]
    return run(program, rest, { timeoutMs: 180_000 })
  }

  /** Deploys a project without naming its files or its stack. */
  deploy(project: string, flags: readonly string[] = []): Promise<ProcessResult> {
    return this.isSkep
      ? this.run(project, 'stack', 'deploy', '--detach', ...flags)
      : this.run(project, ...flags, 'up', '--detach')
  }

  /** Replaces the container of a service with a new container. */
  recreate(project: string, service: string): Promise<ProcessResult> {
    return this.isSkep
      ? this.run(project, 'service', 'update', '--detach', '--force', `${project}_${service}`)
      : this.run(project, 'up', '--detach', '--force-recreate', service)
  }

  /** Returns the running containers of a service on all hosts. */
  async containers(stack: string, service: string): Promise<readonly Container[]> {
    // Skep replaces the dots in a service's name, and then appends a hash.
    const pattern = new RegExp(`^${stack}_${service}(-[0-9a-f]{8})?$`)
    const isWanted = ({ Labels }: ContainerJson): boolean =>
      pattern.test(
        Labels['com.docker.swarm.service.name'] ??
          `${Labels['com.docker.compose.project']}_${Labels['com.docker.compose.service']}`,
      )
    const path = '/containers/json'
    const lists = this.daemons.map(async (daemon) =>
      ((await daemon.json({ path })) as ContainerJson[]).filter(isWanted).map(({ Id }) => ({
        id: Id,
        host: daemon.host,
        shell: (script: string) => execute(daemon, Id, script),
      })),
    )
    return (await Promise.all(lists)).flat()
  }

  /** Returns the running container of a service. Throws unless there is exactly one. */
  async container(stack: string, service: string): Promise<Container> {
    const all = await this.containers(stack, service)
    if (all[0] !== undefined && all.length === 1) return all[0]
    throw new Error(`the service ${service} has ${all.length} running containers`)
  }
}

async function execute(daemon: Engine | Agent, container: string, script: string): Promise<string> {
  const { Id } = (await daemon.json({
    method: 'POST',
    path: `/containers/${container}/exec`,
    body: { Cmd: ['sh', '-c', script], AttachStdout: true, AttachStderr: true, Tty: true },
  })) as { Id: string }
  const answer = await daemon.request({
    method: 'POST',
    path: `/exec/${Id}/start`,
    body: { Tty: true },
  })
  return answer.body.replaceAll('\r\n', '\n').trim()
}
