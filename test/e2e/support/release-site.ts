// Runs Compose projects on a manager and three boxes, of which n2 uses Docker. Each program appends its
// version to a file when it starts, so that tests need not trust Skep's own reports.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'
import type { ProcessResult } from '../../../scripts/process.ts'
import { type Agent, type AgentOptions, agentCommand, startAgent } from '../../support/agent.ts'
import { type EngineOptions, startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from './cluster.ts'

const timeoutMs = 240_000

export const serve = 'httpd -p 80 -h /www; sleep 99999 & wait'
export const onEachBox = { 'x-skep-each-node': ['node.role==worker'] }

/** Returns a program that serves, and exits with the status 3 after this time. */
export function crashAfter(seconds: number): string {
  return `httpd -p 80 -h /www; sleep ${seconds} & wait; exit 3`
}

/** The agents of the spare hosts n5 and above do not join. */
export async function openReleaseSite(
  t: Test,
  start: (host: Host, options: AgentOptions) => Promise<Agent> = startAgent,
  spares = 0,
  engineOptions: EngineOptions = {},
): Promise<Cluster> {
  const lab = await openLab({ hosts: 4 + spares })
  t.teardown(() => lab.close())
  const agents = await Promise.all(
    lab.hosts.map(async (host, at) =>
      start(host, at === 1 ? { engine: await startEngine(host, engineOptions) } : {}),
    ),
  )
  const cluster = new Cluster({ lab, agents, engines: [] })
  await cluster.must(0, 'init', '--acme', 'off')
  await importImage(cluster.agent(0), shellImage('localhost/app'))
  for (const at of [1, 2, 3]) {
    await cluster.must(at, 'join', await cluster.must(0, 'token', 'worker', '-q'))
    await cluster.must(0, 'node', 'update', '--label-add', `box=n${at + 1}`, `n${at + 1}`)
  }
  return cluster
}

export class Project {
  readonly #cluster: Cluster
  readonly #name: string
  readonly #directory: string
  readonly #log: string
  readonly #command: readonly string[]

  constructor(cluster: Cluster, name: string, command: readonly string[] = agentCommand()) {
    this.#cluster = cluster
    this.#name = name
    this.#command = command
    this.#directory = join(cluster.lab.directory, name)
    // Each box of a fleet would get its own copy of a directory within the project.
    this.#log = `${this.#directory}-log`
    for (const each of [this.#directory, this.#log]) mkdirSync(each)
    this.touch('starts')
  }

  /** Returns a Compose service that records its start, and then runs `script`. */
  program(version: string, script = serve, fields: object = {}): object {
    const record = `echo ${version} >/www/index.html; echo $$BOX ${version} >>/log/starts`
    return {
      image: 'localhost/app:1',
      restart: 'always',
      stop_signal: 'SIGKILL',
      command: ['sh', '-c', `${record}; ${script}`],
      volumes: [`${this.#log}:/log`],
      labels: { 'skep.node-env': 'BOX=box' },
      ...fields,
    }
  }

  /** Returns the starts of all programs, as in "n2 v1". */
  get starts(): readonly string[] {
    return readFileSync(join(this.#log, 'starts'), 'utf8').split('\n').slice(0, -1)
  }

  /** Creates a file that the programs see in /log. */
  touch(name: string): void {
    writeFileSync(join(this.#log, name), '')
  }

  /** Returns the boxes on which a version has started. */
  boxesOf(version: string): readonly string[] {
    const own = this.starts.filter((line) => line.endsWith(` ${version}`))
    return [...new Set(own.map((line) => line.slice(0, 2)))].sort()
  }

  /** Runs `agent stack` with these words and the project's name. */
  stack(words: string): Promise<ProcessResult> {
    const args = ['--host', this.#cluster.agent(0).url, 'stack', ...words.split(' '), this.#name]
    const command = ['env', `--chdir=${this.#directory}`, ...this.#command, ...args]
    return this.#cluster.lab.host(0).run(command, timeoutMs)
  }

  deploy(file: object, flags = '--rollback-on-failure'): Promise<ProcessResult> {
    writeFileSync(join(this.#directory, 'compose.yaml'), JSON.stringify(file))
    return this.stack(`deploy ${flags}`)
  }

  async mustDeploy(file: object, flags?: string): Promise<void> {
    const { code, stdout, stderr } = await this.deploy(file, flags)
    if (code !== 0)
      throw new Error(`the deployment of ${this.#name} has failed:\n${stdout}${stderr}`)
  }

  /** Waits until the output of a stack command matches. */
  async awaitOutput(words: string, pattern: RegExp): Promise<void> {
    await waitFor({ what: `${pattern} from "stack ${words}"`, timeoutMs }, async () => {
      const { stdout, stderr } = await this.stack(words)
      if (pattern.test(stdout)) return true
      throw new Error(stdout + stderr)
    })
  }

  /** Waits until n2 and the following boxes answer on this port with these versions. */
  async awaitServing(port: number, versions: string): Promise<void> {
    const describe = async () => (await this.stack('ps --no-trunc')).stdout
    await waitFor({ what: `${versions} on port ${port}`, timeoutMs, describe }, async () => {
      const answers = await Promise.all(
        this.#cluster.lab.hosts
          .slice(1, 1 + versions.split(' ').length)
          .map((host) => host.run(['curl', '-sm2', '--noproxy', '*', `127.0.0.1:${port}`])),
      )
      const found = answers.map(({ stdout }) => stdout.trim() || '-').join(' ')
      if (found === versions) return true
      throw new Error(`the boxes serve ${found}`)
    })
  }
}
