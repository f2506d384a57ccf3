// Holds a project's directory on one host, runs Compose's or Skep's commands in it, and finds the
// project's containers. Everything inside a container is read and written through /proc, which shows
// what the program sees and starts no process.

import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Agent } from '../agent.ts'
import type { Engine } from '../engine.ts'
import { waitFor } from '../wait.ts'
import { command as imageCommand } from './images.ts'
import { mountedFiles } from './project.ts'
import type { Command } from './stories.ts'

export interface Site {
  readonly type: 'compose' | 'skep'
  readonly name: string
  readonly daemon: Engine | Agent
  /** The path of `docker-compose` or `agent`. */
  readonly program: string
}

export interface Container {
  /** The service and the number of the replica, such as "web.1". */
  readonly replica: string
  readonly service: string
  readonly id: string
  readonly pid: number
  /** The path at which the test can reach the container's root directory. */
  readonly root: string
  readonly environment: readonly string[]
  readonly labels: Readonly<Record<string, string>>
  readonly mounts: readonly Mount[]
}

export interface Mount {
  readonly Type: string
  readonly Name?: string
  readonly Source: string
  readonly Destination: string
}

interface ContainerJson {
  readonly Id: string
  readonly State: { readonly Pid: number }
  readonly Config: { readonly Labels: Readonly<Record<string, string>> }
  readonly Mounts: readonly Mount[]
}

interface ServiceJson {
  readonly Spec: { readonly Name: string }
  readonly ServiceStatus: { readonly RunningTasks: number; readonly DesiredTasks: number }
  readonly UpdateStatus?: { readonly State: string }
}

const timeoutSeconds = 300

export class Checkout {
  readonly site: Site
  readonly name: string
  readonly directory: string
  /** The output of the last command. */
  output = ''

  constructor(site: Site, name: string) {
    this.site = site
    this.name = name
    this.directory = join(site.daemon.host.directory, 'projects', name)
    mkdirSync(join(this.directory, 'conf'), { recursive: true })
    for (const path of Object.values(mountedFiles)) this.write(path, 'first')
  }

  write(path: string, content: string, how: 'overwrite' | 'replace' = 'overwrite'): void {
    const target = join(this.directory, path)
    writeFileSync(how === 'replace' ? `${target}.new` : target, content)
    if (how === 'replace') renameSync(`${target}.new`, target)
  }

  /** Runs the command and waits for its result. Throws if the command fails. */
  async run(command: Command): Promise<void> {
    if (this.site.type === 'compose') return this.#run(composeWords(command))
    await this.#run(skepWords(command))
    if (command.type === 'up' || command.type === 'start') await this.#awaitServices()
  }

  /** Removes the project's containers, networks and volumes. */
  remove(): Promise<void> {
    const words = this.site.type === 'skep' ? ['stack', 'down', '--force'] : ['down']
    return this.#run([...words, '--volumes', '--remove-orphans'])
  }

  /** Returns the running containers, once each of their programs has started. */
  containers(): Promise<readonly Container[]> {
    const what = `started programs on ${this.site.name}`
    return waitFor({ what, timeoutMs: 30_000 }, async () => {
      const listed = await this.#list<{ readonly Id: string }>('/containers/json?')
      return Promise.all(listed.map(({ Id }) => this.#inspect(Id)))
    })
  }

  /** Replaces `--detach=false`, whose frequent polling would take much of the test's CPU time. */
  async #awaitServices(): Promise<void> {
    const what = `stable services on ${this.site.name}`
    const describe = async (): Promise<string> => {
      const { daemon, program } = this.site
      const words = ['--host', daemon.url, 'stack', 'ps', '--no-trunc', this.name]
      return (await daemon.host.run([program, ...words])).stdout
    }
    await waitFor({ what, timeoutMs: timeoutSeconds * 1000, everyMs: 1000, describe }, async () => {
      let desired = 0
      for (const service of await this.#list<ServiceJson>('/services?status=true&')) {
        const { RunningTasks, DesiredTasks } = service.ServiceStatus
        const update = service.UpdateStatus?.State ?? 'completed'
        if (update !== 'completed' || RunningTasks !== DesiredTasks) {
          const tasks = `${RunningTasks} of ${DesiredTasks} tasks`
          throw new Error(`${service.Spec.Name} has ${tasks}, and its update is ${update}`)
        }
        desired += DesiredTasks
      }
      return (await this.#list('/containers/json?')).length === desired
    })
  }

  /** Lists the project's objects. `path` must end where another query parameter can follow. */
  async #list<T>(path: string): Promise<readonly T[]> {
    const { daemon, type } = this.site
    const key = type === 'skep' ? 'com.docker.stack.namespace' : 'com.docker.compose.project'
    const filters = encodeURIComponent(JSON.stringify({ label: [`${key}=${this.name}`] }))
    return (await daemon.json({ path: `${path}filters=${filters}` })) as readonly T[]
  }

  async #inspect(id: string): Promise<Container> {
    const { daemon, type } = this.site
    const json = (await daemon.json({ path: `/containers/${id}/json` })) as ContainerJson
    const [pid, labels] = [json.State.Pid, json.Config.Labels]
    const proc = daemon.host.pathOf(`/proc/${pid}`)
    const read = (name: string): readonly string[] =>
      readFileSync(join(proc, name), 'utf8').split('\0').slice(0, -1)
    // The shell handles SIGTERM by the time that it has a child.
    const hasChild = readFileSync(join(proc, `task/${pid}/children`), 'utf8') !== ''
    if (!hasChild || read('cmdline').join() !== imageCommand.join()) {
      throw new Error(`the program of container ${id} has not started`)
    }
    const [service = '', number] =
      type === 'skep'
        ? (labels['com.docker.swarm.task.name'] ?? '').slice(this.name.length + 1).split('.')
        : [labels['com.docker.compose.service'], labels['com.docker.compose.container-number']]
    return {
      replica: `${service}.${number}`,
      service,
      id,
      pid,
      root: join(proc, 'root'),
      environment: read('environ'),
      labels,
      mounts: json.Mounts,
    }
  }

  async #run(words: readonly string[]): Promise<void> {
    const { daemon, program, name } = this.site
    const { code, stdout, stderr } = await daemon.host.run(
      [
        ...['env', '--ignore-environment', `--chdir=${this.directory}`, 'PATH=/usr/sbin:/usr/bin'],
        ...['HOME=/root', `DOCKER_HOST=${daemon.url}`, `AGENT_HOST=${daemon.url}`],
        ...[program, ...words],
      ],
      (timeoutSeconds + 30) * 1000,
    )
    this.output = `${stdout}${stderr}`.trim()
    if (code !== 0) throw new Error(`"${words.join(' ')}" failed on ${name}: ${this.output}`)
  }
}

function composeWords(command: Command): readonly string[] {
  if (command.type === 'down') return ['down', '--remove-orphans']
  if (command.type !== 'up') return [command.type, ...command.services]
  return ['up', '--detach', ...(command.isPruning ? ['--remove-orphans'] : [])]
}

function skepWords(command: Command): readonly string[] {
  const limit = `--timeout=${timeoutSeconds}s`
  if (command.type === 'down') return ['stack', 'down', '--detach=false', limit]
  if (command.type === 'start') return ['stack', 'start', '--detach', ...command.services]
  if (command.type !== 'up') return ['stack', command.type, limit, ...command.services]
  return ['stack', 'deploy', '--detach', ...(command.isPruning ? ['--prune'] : [])]
}
