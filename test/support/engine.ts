// Runs a real Docker engine on a lab host. By default, the engine writes all its files inside the
// host's directory.

import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Daemon, tail } from './daemon.ts'
import type { Host } from './lab.ts'
import { type Answer, request, requestJson } from './unix-http.ts'
import { waitFor } from './wait.ts'

const startTimeoutMs = 60_000

export interface EngineOptions {
  /** Additional flags for dockerd. */
  readonly flags?: readonly string[]
  /** The content of daemon.json. */
  readonly config?: object
  /** Another directory for the images, containers and volumes. */
  readonly dataRoot?: string
  /** Changes the command line, for example to start the engine in a cgroup. */
  readonly wrap?: (command: readonly string[]) => readonly string[]
}

/** Starts an engine on the host and waits until it responds. */
export async function startEngine(host: Host, options: EngineOptions = {}): Promise<Engine> {
  const engine = new Engine(host, options)
  await engine.start()
  return engine
}

export class Engine {
  readonly host: Host
  readonly socket: string
  readonly #options: EngineOptions
  #daemon: Daemon | undefined
  #bootOfStart = 0

  constructor(host: Host, options: EngineOptions) {
    this.host = host
    this.socket = join(host.directory, 'docker.sock')
    this.#options = options
  }

  /** The socket's URL, as accepted by `docker -H` and the agent's --docker-host. */
  get url(): string {
    return `unix://${this.socket}`
  }

  /** The daemon's pid in the test's pid namespace, or undefined if the daemon is not running. */
  get pid(): number | undefined {
    return this.#daemon?.pid
  }

  /**
   * Starts the daemon. It can be started again after a stop, a kill or a power failure of the host.
   */
  async start(): Promise<void> {
    const { directory } = this.host
    const path = (name: string): string => join(directory, name)
    rmSync(this.socket, { force: true })
    rmSync(path('docker.pid'), { force: true })
    // On a real machine, this directory is on a tmpfs. Here containerd's pid file survives a power
    // failure, and if another process reuses the pid, the engine assumes that containerd is still
    // running.
    if (this.#bootOfStart !== this.host.boots) {
      rmSync(path('exec'), { recursive: true, force: true })
    }
    this.#bootOfStart = this.host.boots
    writeFileSync(path('docker.json'), JSON.stringify(this.#options.config ?? {}))
    const daemon = this.host.start('dockerd', [
      ...(this.#options.wrap?.(['dockerd']) ?? ['dockerd']),
      ...['--config-file', path('docker.json'), '--host', this.url],
      ...['--data-root', this.#options.dataRoot ?? path('data'), '--exec-root', path('exec')],
      ...['--pidfile', path('docker.pid')],
      ...['--exec-opt', 'native.cgroupdriver=cgroupfs'],
      ...['--cgroup-parent', `/${this.host.lab.label}/${this.host.name}`],
      // dockerd uses the machine's containerd if it is reachable, so each host needs its own
      // containerd namespaces.
      ...['--containerd-namespace', this.host.namespace],
      ...['--containerd-plugins-namespace', `${this.host.namespace}-plugins`],
      ...(this.#options.flags ?? []),
    ])
    this.#daemon = daemon
    const what = `response from the engine on ${this.host.name}`
    const describe = (): string => tail(daemon.log())
    await waitFor({ what, timeoutMs: startTimeoutMs, describe }, async () => {
      if (!daemon.isRunning) return false
      const answer = await this.request({ path: '/_ping' })
      return answer.status === 200
    })
  }

  /** Stops the engine gracefully. The engine stops its containers first. */
  async stop(): Promise<void> {
    await this.#daemon?.stop()
  }

  /** Simulates a crash of the engine. The containers, their shims and containerd keep running. */
  async kill(): Promise<void> {
    await this.#daemon?.kill()
  }

  log(): string {
    return this.#daemon?.log() ?? ''
  }

  /** Sends a request to the engine's API. `path` has no version prefix. */
  request(ask: { method?: string; path: string; body?: unknown }): Promise<Answer> {
    return request({ ...ask, socket: this.socket, timeoutMs: 60_000 })
  }

  /**
   * Sends a request and parses the JSON response. Throws the engine's message if the request is
   * rejected.
   */
  json(ask: { method?: string; path: string; body?: unknown }): Promise<unknown> {
    return requestJson({ ...ask, socket: this.socket, timeoutMs: 60_000 })
  }
}
