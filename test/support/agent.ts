// Runs the agent under test on a lab host. End-to-end tests run the built executable, because that is
// what users run; AGENT_BIN selects another executable. Unit tests run the source and need no build.

import { mkdirSync, rmSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { type ProcessResult, run } from '../../scripts/process.ts'
import { type Daemon, type DaemonExit, tail } from './daemon.ts'
import type { Engine } from './engine.ts'
import type { Host } from './lab.ts'
import { type Answer, type Ask, request, requestJson } from './unix-http.ts'
import { waitFor } from './wait.ts'

if (/(^|\/)test\/(e2e|long|machines)\//.test(process.argv[1] ?? '')) {
  process.env['AGENT_BIN'] ||= await freshAgent()
}

const defaultStartTimeoutMs = 60_000

export interface AgentOptions {
  /** If this is absent, the agent gets no --docker-host and finds no engine. */
  readonly engine?: Engine
  /** By default, flags make the agent listen on the host's address and advertise it. */
  readonly hasAddressFlags?: false
  /** Additional flags for `agent daemon`. */
  readonly flags?: readonly string[]
  readonly env?: Readonly<Record<string, string>>
  /**
   * A command line that replaces the result of agentCommand, and the time limit for starting it.
   */
  readonly command?: readonly string[]
  readonly startTimeoutMs?: number
}

/** Starts `agent daemon` on the host and waits until its socket responds. */
export async function startAgent(host: Host, options: AgentOptions = {}): Promise<Agent> {
  const agent = new Agent(host, options)
  await agent.start()
  return agent
}

/**
 * Returns the command line that runs the agent: AGENT_BIN if it is set, or else this Node with
 * agent/main.ts.
 */
export function agentCommand(): readonly string[] {
  const binary = process.env['AGENT_BIN']
  return binary === undefined || binary === '' ? sourceCommand : [resolve(binary)]
}

/**
 * Like agentCommand, but also works for users who cannot access the checkout, for example because
 * it is in root's home directory.
 */
export async function agentCommandForAll(host: Host): Promise<readonly string[]> {
  const [checkout, open] = [join(import.meta.dirname, '../..'), '/opt']
  if (checkout.startsWith(`${open}/`)) return agentCommand()
  const ended = await host.run(['mount', '--bind', '--read-only', checkout, open])
  if (ended.code !== 0) throw new Error(ended.stderr)
  return agentCommand().map((word) => word.replace(`${checkout}/`, `${open}/`))
}

/** The command line that runs the agent from source. */
export const sourceCommand: readonly string[] = [
  process.execPath,
  '--disable-warning=ExperimentalWarning',
  '--', // Otherwise Node consumes options such as --env-file, even after the script name.
  join(import.meta.dirname, '../../agent/main.ts'),
]

export class Agent {
  readonly host: Host
  readonly socket: string
  readonly stateDirectory: string
  readonly #options: AgentOptions
  readonly #command: readonly string[]
  #daemon: Daemon | undefined
  #earlierLogLength = 0

  constructor(host: Host, options: AgentOptions) {
    this.host = host
    this.socket = join(host.directory, 'agent.sock')
    this.stateDirectory = join(host.directory, 'state')
    this.#options = options
    this.#command = options.command ?? agentCommand()
  }

  /** The socket's URL, as accepted by `docker -H` and `agent --host`. */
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
    const { address } = this.host
    const { engine, flags, env, hasAddressFlags = true } = this.#options
    mkdirSync(this.stateDirectory, { recursive: true })
    this.#earlierLogLength = this.log().length
    const daemon = this.host.start(
      'agent',
      [
        ...this.#command,
        'daemon',
        ...['--state-dir', this.stateDirectory, '--socket', this.socket],
        ...(hasAddressFlags
          ? ['--listen-addr', `${address}:2377`, '--advertise-addr', address]
          : []),
        ...(engine === undefined ? [] : ['--docker-host', engine.url]),
        ...(flags ?? []),
      ],
      env,
    )
    this.#daemon = daemon
    const timeoutMs = this.#options.startTimeoutMs ?? defaultStartTimeoutMs
    const what = `response from the agent on ${this.host.name}`
    const describe = (): string => tail(daemon.log())
    await waitFor({ what, timeoutMs, describe }, async () => {
      if (!daemon.isRunning) throw new Error('the agent has exited')
      const answer = await this.request({ path: '/_ping' })
      return answer.status === 200
    })
  }

  /** Sends SIGTERM and waits for a graceful shutdown. */
  async stop(): Promise<DaemonExit | undefined> {
    return this.#daemon?.stop()
  }

  /** Sends SIGKILL and waits for the daemon to exit. */
  async kill(): Promise<DaemonExit | undefined> {
    return this.#daemon?.kill()
  }

  /** Suspends the daemon until `resume` is called. */
  pause(): void {
    this.#daemon?.pause()
  }

  resume(): void {
    this.#daemon?.resume()
  }

  /** Stops or kills the daemon, and starts it again with the same state. */
  async restart(how: 'stop' | 'kill' = 'stop'): Promise<void> {
    await (how === 'stop' ? this.stop() : this.kill())
    await this.start()
  }

  /** Deletes the node's state directory. The daemon must not be running. */
  wipe(): void {
    if (this.pid !== undefined) throw new Error(`the agent on ${this.host.name} is still running`)
    rmSync(this.stateDirectory, { recursive: true, force: true })
  }

  log(): string {
    return this.#daemon?.log() ?? ''
  }

  /** Returns the log since the last `start`, including the events before `agent.started`. */
  currentLog(): string {
    return this.log().slice(this.#earlierLogLength)
  }

  /** Runs `agent ARGS` as a client of this daemon, on its host. */
  cli(...args: readonly string[]): Promise<ProcessResult> {
    return this.cliWith('', ...args)
  }

  /** Like `cli`, but also passes `input` to the command's standard input. */
  cliWith(input: string, ...args: readonly string[]): Promise<ProcessResult> {
    const [program = '', ...rest] = [...this.host.enter, ...this.#command, ...args]
    const env = { ...process.env, AGENT_HOST: this.url, NO_COLOR: '1' }
    return run(program, rest, { timeoutMs: 120_000, env, input })
  }

  /** Runs `agent ARGS` and returns its standard output. Throws if the command fails. */
  async mustCli(...args: readonly string[]): Promise<string> {
    const ended = await this.cli(...args)
    if (ended.code !== 0) {
      throw new Error(`agent ${args.join(' ')} exited with ${ended.code}: ${ended.stderr.trim()}`)
    }
    return ended.stdout.trim()
  }

  request(ask: Omit<Ask, 'socket'>): Promise<Answer> {
    return request({ ...ask, socket: this.socket })
  }

  json(ask: { method?: string; path: string; body?: unknown }): Promise<unknown> {
    return requestJson({ ...ask, socket: this.socket })
  }
}
