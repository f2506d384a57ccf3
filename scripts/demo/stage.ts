// Creates the machines of the demo (the "stage") in namespaces. Each machine has the built agent in
// its PATH and a Docker engine that holds the two sample images. If Docker is not installed, the
// first machine has the images as files instead. The demo does not touch the user's network, engine
// or files, and the machines are removed however the demo exits.
//
//   this machine ---- namespaces ---- n1   10.99.0.11      (n2, n3, ...: far hosts are behind a router)
//                                     /run            private: docker.sock, skep/agent.sock
//                                     /var/lib        private: skep/
//                                     /srv            private: the image files
//                                     PATH            dist/agent comes first
//
// The commands therefore need no flags for paths, and look exactly as a user would type them.

import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Daemon } from '../../test/support/daemon.ts'
import { startEngine } from '../../test/support/engine.ts'
import { savedImage } from '../../test/support/images/image-store.ts'
import { imageArchive, importImage, webImage } from '../../test/support/images/images.ts'
import { type Host, type Lab, openLab } from '../../test/support/lab.ts'
import { waitFor } from '../../test/support/wait.ts'
import { isInPath } from '../lab/packages.ts'
import { type ProcessResult, run } from '../process.ts'
import { begun, type Visits } from './visitors.ts'

const lineTimeoutMs = 120_000
const versions = ['1.0', '2.0']

/** Whether each demo machine runs a Docker engine in addition to the agent. */
export const hasEngine = isInPath('dockerd')

/** The number of machines. The last `farHosts` of them are in a second subnet. */
export interface StagePlan {
  readonly hosts: number
  readonly farHosts: number
  /** The names of the machines that have no Docker engine, even if Docker is installed. */
  readonly withoutEngine?: readonly string[]
}

/** Creates the machines without starting an agent. Requires root. */
export async function openStage(agentPath: string, plan: StagePlan): Promise<Stage> {
  const lab = await openLab(plan)
  try {
    await Promise.all(lab.hosts.map((host) => prepareHost(host, plan)))
    if (!hasEngine) await writeImages(lab.host(0))
    return new Stage(lab, agentPath)
  } catch (error) {
    lab.close()
    throw error
  }
}

async function prepareHost(host: Host, plan: StagePlan): Promise<void> {
  const ownVarLib = join(host.directory, 'var-lib')
  mkdirSync(ownVarLib)
  await mountOver(host, ownVarLib, '/var/lib')
  if (!hasEngine || plan.withoutEngine?.includes(host.name)) return
  const engine = await startEngine(host)
  await mustRun(host, ['ln', '-s', engine.socket, '/run/docker.sock'])
  for (const version of versions) await importImage(engine, webImage(version))
}

/** Writes the images to files in the format of `docker save`. */
async function writeImages(host: Host): Promise<void> {
  const directory = join(host.directory, 'srv')
  mkdirSync(directory)
  for (const version of versions) {
    const plan = webImage(version)
    const layers = [imageArchive(plan)]
    const names = [`${plan.name}:${version}`]
    const archive = savedImage({ layers, names, config: { Cmd: plan.command } })
    writeFileSync(join(directory, `ddd-web-${version}.tar`), archive)
  }
  await mountOver(host, directory, '/srv')
}

/** Mounts a directory at `path`, without hiding a checkout below that path. */
async function mountOver(host: Host, directory: string, path: string): Promise<void> {
  const checkout = join(import.meta.dirname, '../..')
  if (checkout.startsWith(`${path}/`)) {
    const inner = join(directory, checkout.slice(path.length))
    mkdirSync(inner, { recursive: true })
    await mustRun(host, ['mount', '-o', 'bind,ro', checkout, inner])
  }
  await mustRun(host, ['mount', '--rbind', directory, path])
}

export class Stage {
  readonly hosts: readonly Host[]
  /** Values that one step saves for the commands of a later step. */
  readonly notes = new Map<string, string>()
  readonly #lab: Lab
  readonly #agentPath: string

  constructor(lab: Lab, agentPath: string) {
    this.#lab = lab
    this.#agentPath = agentPath
    this.hosts = lab.hosts
    for (const host of lab.hosts) {
      mkdirSync(join(host.directory, 'home'))
      mkdirSync(join(host.directory, 'bin'))
      symlinkSync(agentPath, join(host.directory, 'bin', 'agent'))
    }
  }

  /** Returns the machine with this number, counting from 1. */
  host(number = 1): Host {
    return this.#lab.host(number - 1)
  }

  /**
   * Runs a shell command line on a machine. The result's stdout includes stderr, as on a terminal.
   */
  shell(line: string, number = 1): Promise<ProcessResult> {
    const host = this.host(number)
    const [program = '', ...args] = [...host.enter, 'bash', '-c', `exec 2>&1\n${line}`]
    return run(program, args, { timeoutMs: lineTimeoutMs, env: envOf(host), cwd: '/' })
  }

  /** Restarts a killed agent on a machine, as its systemd unit would. */
  startAgent(number: number): void {
    this.host(number).start('agent', [this.#agentPath, 'daemon'])
  }

  /** Repeats a command line until its output passes the check, and returns that output. */
  shellUntil(
    what: string,
    line: string,
    isMet: (output: string) => boolean,
    number = 1,
  ): Promise<string> {
    let last = ''
    const describe = (): string => last
    return waitFor({ what, timeoutMs: 60_000, everyMs: 200, describe }, async () => {
      last = (await this.shell(line, number)).stdout
      return isMet(last) && last
    })
  }

  /**
   * Starts clients that request the page repeatedly, and waits for the first response. Returns a
   * function that stops the clients.
   */
  async visit(url: string, number = 1): Promise<() => Promise<Visits>> {
    const program = join(import.meta.dirname, 'visitors.ts')
    const node = [process.execPath, '--disable-warning=ExperimentalWarning']
    const visitors = this.host(number).start('visitors', [...node, program, url])
    const what = { what: 'first page', timeoutMs: 30_000, describe: () => visitors.log() }
    await waitFor(what, () => visitors.log().endsWith(`${begun}\n`))
    return () => endVisit(visitors)
  }

  close(): void {
    this.#lab.close()
  }
}

function envOf(host: Host): NodeJS.ProcessEnv {
  const systemPath = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin'
  return {
    // This process's PATH is appended, because the demo detects programs there. It includes the
    // programs that were unpacked for the tests.
    PATH: `${join(host.directory, 'bin')}:${systemPath}:${process.env['PATH']}`,
    HOME: join(host.directory, 'home'),
    LANG: 'C.UTF-8',
    DOCKER_CLI_HINTS: 'false',
    NO_COLOR: '1',
  }
}

async function endVisit(visitors: Daemon): Promise<Visits> {
  await visitors.stop()
  const line = visitors.log().trim().split('\n').at(-1) ?? ''
  const visits: unknown = JSON.parse(line)
  if (typeof visits !== 'object' || visits === null || !('requests' in visits)) {
    throw new Error(`the clients exited with unexpected output: ${visitors.log()}`)
  }
  return visits as Visits
}

async function mustRun(host: Host, command: readonly string[]): Promise<void> {
  const ended = await host.run(command)
  if (ended.code === 0) return
  throw new Error(`${command.join(' ')} exited with ${ended.code}: ${ended.stderr.trim()}`)
}
