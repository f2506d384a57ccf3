// Runs early health checks (early-checks.ts) in Docker's containers.
//
// Docker's monitor (daemon/health.go) cannot do this. Before Docker 25 it has no start interval, and
// later versions use a fixed one throughout the start period. The agent therefore runs the check's
// command as the monitor does, in an exec with the container's user, directory and environment.
// Docker does not learn the result, so the agent's verdict applies while Docker reports `starting`.

import type { TaskId } from '../../../core/base/id.ts'
import { type JsonRecord, list, number, record, text } from '../../../core/base/loose-json.ts'
import type { HealthConfig } from '../../../core/object/service.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import type { Clock } from '../../base/clock.ts'
import { repeatEarly, timingOf } from '../early-checks.ts'
import type { ContainerHealth } from '../executor.ts'
import { readHealth } from '../images/image-config.ts'
import type { DockerClient } from './docker-client.ts'
import type { EngineEvents } from './docker-events.ts'
import type { InspectedContainer } from './docker-inspect.ts'

export interface DockerHealthOptions {
  readonly client: DockerClient
  readonly events: Pick<EngineEvents, 'emit'>
  readonly clock: Clock
  readonly signal: AbortSignal
}

/** One run of a container. A restart begins another run. */
interface Run {
  readonly taskId: TaskId
  readonly containerId: string
  readonly pid: number
  health: ContainerHealth
}

export class DockerHealth {
  readonly #options: DockerHealthOptions
  readonly #runs = new Map<string, Run>()

  constructor(options: DockerHealthOptions) {
    this.#options = options
  }

  healthOf({ id, health, started }: InspectedContainer): ContainerHealth {
    const run = this.#runs.get(id)
    return health === 'starting' && run?.pid === started.container.pid ? run.health : health
  }

  /** After any error, the container is left to Docker's monitor. */
  checkEarly(taskId: TaskId, { id, pid }: { readonly id: string; readonly pid: number }): void {
    if (this.#runs.get(id)?.pid === pid) return
    const run: Run = { taskId, containerId: id, pid, health: 'starting' }
    this.#runs.set(id, run)
    this.#follow(run)
      .catch(() => undefined)
      .finally(() => this.#runs.get(id) === run && this.#runs.delete(id))
  }

  async #follow(run: Run): Promise<void> {
    const config = (await this.#inspectStarting(run))?.config
    if (config === undefined || isRoutedByTraefik(config)) return
    const health = readHealth(record(config['Healthcheck']))
    const [kind, ...args] = health.test ?? []
    const ownShell = list(config['Shell']).map(text)
    const shell = ownShell.length > 0 ? ownShell : ['/bin/sh', '-c']
    const command = kind === 'CMD-SHELL' ? [...shell, ...args] : args
    const check = async (): Promise<boolean> => {
      const hasPassed = await this.#execute(run, command, timingOf(health).timeoutMs)
      if ((await this.#inspectStarting(run)) === undefined) return true
      if (hasPassed) this.#declare(run, 'healthy')
      return hasPassed
    }
    await repeatEarly(health, check, this.#options)
    if (run.health === 'healthy') await this.#countFailures(run, health)
  }

  /**
   * A success ends the start period, but Docker has seen none and still ignores failures. Each new
   * result of a starting container is a failure. The first one may have begun before the success.
   */
  async #countFailures(run: Run, health: HealthConfig): Promise<void> {
    const { clock, signal } = this.#options
    const { intervalMs, retries } = timingOf(health)
    let before = await this.#inspectStarting(run)
    for (let failures = 0; before !== undefined; ) {
      if (failures > retries && run.health === 'healthy') this.#declare(run, 'unhealthy')
      await clock.sleep(intervalMs, signal)
      const found = await this.#inspectStarting(run)
      if (found?.checkedAt !== before.checkedAt) failures++
      before = found
    }
  }

  #declare(run: Run, health: ContainerHealth): void {
    run.health = health
    const { taskId, containerId } = run
    this.#options.events.emit({ type: 'health', taskId, containerId, health })
  }

  /** Returns undefined if the run has ended, or if Docker has its own verdict. */
  async #inspectStarting(
    run: Run,
  ): Promise<{ readonly config: JsonRecord; readonly checkedAt: string } | undefined> {
    const { State, Config } = await this.#get(`/containers/${run.containerId}/json`)
    const { Pid, Health } = record(State)
    const { Status, Log } = record(Health)
    if (Pid !== run.pid || Status !== 'starting') return undefined
    return { config: record(Config), checkedAt: text(record(list(Log).at(-1))['Start']) }
  }

  /** Reports whether the command has succeeded in time. Throws if it cannot be ended. */
  async #execute(
    { containerId }: Run,
    Cmd: readonly string[],
    timeoutMs: number,
  ): Promise<boolean> {
    const { client, clock, signal } = this.#options
    const body = { Cmd, AttachStdout: true, AttachStderr: true }
    const create = { method: 'POST', path: `/containers/${containerId}/exec`, body } as const
    const path = `/exec/${text(record(await client.call(create, signal))['Id'])}`
    const late = new AbortController()
    const cancel = clock.after(timeoutMs, () => late.abort())
    try {
      const start = { method: 'POST', path: `${path}/start`, body: {} } as const
      const output = await client.stream(start, AbortSignal.any([signal, late.signal]))
      for await (const _ of output.body);
      return (await this.#get(`${path}/json`))['ExitCode'] === 0
    } catch (error) {
      // The API cannot end an exec. The cgroup proves that the PID has the same meaning here.
      const { Pid, Running } = await this.#get(`${path}/json`)
      if (Running !== true) return false
      if (!readTextIfAny(`/proc/${number(Pid)}/cgroup`).includes(containerId)) throw error
      process.kill(number(Pid), 'SIGKILL')
      return false
    } finally {
      cancel()
    }
  }

  async #get(path: string): Promise<JsonRecord> {
    return record(await this.#options.client.call({ method: 'GET', path }, this.#options.signal))
  }
}

/**
 * Traefik ignores a container until Docker itself calls it healthy. An update that went on earlier
 * would stop the only containers that Traefik uses.
 */
function isRoutedByTraefik({ Labels }: JsonRecord): boolean {
  return Object.keys(record(Labels)).some((name) => name.startsWith('traefik.'))
}
