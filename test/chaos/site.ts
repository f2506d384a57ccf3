// A site is a cluster, and a spare machine for a clone or a second cluster.
// It also holds what the test knows about the cluster, which the faults and operations update and the
// checks read.

import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { importImage } from '../support/images/images.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { createDisk } from './disk.ts'
import { JobHistory } from './job-history.ts'
import { Ledger } from './ledger.ts'
import { Machine } from './machine.ts'
import type { State } from './state.ts'
import { image } from './workloads.ts'

export interface Shape {
  readonly nodeCount: number
  readonly managerCount: number
  /** The number of further machines, which the faults of the site leave alone. */
  readonly remoteCount?: number
  /** The size of each machine's disk, in the notation of mke2fs. */
  readonly diskSize: string
}

/** A fault that `agent status` must report from `dueMs` (monotonic) until the fault is repaired. */
export interface Alarm {
  readonly machine: Machine
  readonly what: string
  readonly dueMs: number
}

export class Site {
  readonly lab: Lab
  readonly machines: readonly Machine[]
  readonly remotes: readonly Machine[]
  readonly spare: Machine
  readonly ledger = new Ledger()
  readonly job = new JobHistory(Date.now())
  /** The violations that the checks have found. */
  readonly problems = new Set<string>()
  /** Everything that the test has done to this site. */
  readonly timeline: string[] = []
  readonly alarms = new Set<Alarm>()
  /** The machines that have a fault in this round. */
  readonly faulty = new Set<Machine>()
  /** The machines that were managers after the last recovery, and that no operation has demoted. */
  managers: readonly Machine[]
  /** The machines that may have been drained at some time since the last recovery. */
  drained: readonly Machine[] = []
  /** The cluster state after the last recovery. */
  state: State = { nodes: [], services: [], tasks: [] }
  readonly #diskSize: string
  readonly #print: (line: string) => void
  readonly #stopCleaner: () => void

  /** Opens the lab. The machines stay off until `install` is called. */
  static async open(shape: Shape, print: (line: string) => void): Promise<Site> {
    const hosts = shape.nodeCount + (shape.remoteCount ?? 0) + 1
    return new Site(await openLab({ hosts }), shape, print)
  }

  constructor(
    lab: Lab,
    { nodeCount, managerCount, diskSize }: Shape,
    print: (line: string) => void,
  ) {
    this.lab = lab
    this.#diskSize = diskSize
    this.#print = print
    this.#stopCleaner = startCleaner(lab.label)
    this.machines = lab.hosts.slice(0, nodeCount).map((host) => new Machine(host))
    this.remotes = lab.hosts.slice(nodeCount, -1).map((host) => new Machine(host))
    this.spare = new Machine(lab.host(lab.hosts.length - 1))
    this.managers = this.machines.slice(0, managerCount)
  }

  /** Boots the machines with new disks, and forms a cluster of them. */
  async install(machines = this.machines): Promise<void> {
    await inParallel(machines, async (machine) => {
      await createDisk(machine.image, this.#diskSize)
      await machine.boot()
      await importImage(machine, image)
    })
    const first = pick(machines, 0)
    await insist(first, ['swarm', 'init'])
    // Behind NAT, the token has only the manager's private address.
    const address = first.host.router === undefined ? [] : [first.entrance.address]
    for (const machine of machines.slice(1)) {
      const role = this.managers.includes(machine) ? 'manager' : 'worker'
      await insist(machine, ['join', await insist(first, ['token', role, '--quiet']), ...address])
    }
  }

  /** Returns the machine of a node in `state`. */
  machineOf(nodeId: string | undefined): Machine | undefined {
    const node = this.state.nodes.find(({ ID }) => ID === nodeId)
    return this.machines.find(({ name }) => name === node?.Description.Hostname)
  }

  /** Sends a request from outside the cluster. Returns the body, or the error if it fails. */
  async fetch(machine: Machine, port: number, path: string): Promise<string> {
    const flags = [
      '--silent',
      '--show-error',
      '--noproxy',
      '*',
      '--connect-timeout',
      '1',
      '--max-time',
      '5',
    ]
    const { enter, address } = machine.entrance
    const url = `http://${address}:${port}/cgi-bin/${path}`
    const ended = await this.lab.runOnSwitch([...enter, 'curl', ...flags, url])
    return (ended.code === 0 ? ended.stdout : `error: ${ended.stderr}`).trim()
  }

  say(text: string): void {
    const line = `${new Date().toISOString().slice(11, 21)} ${text}`
    this.timeline.push(line)
    for (const machine of [...this.machines, ...this.remotes]) machine.note(line)
    this.#print(line)
  }

  close(): void {
    for (const machine of this.machines) machine.dropExpectedFailures()
    this.lab.close()
    this.#stopCleaner()
  }
}

/** Returns the item at a position from 0 (inclusive) to 1 (exclusive). */
export function pick<T>(items: readonly T[], position: number): T {
  const item = items[Math.floor(position * items.length)]
  if (item === undefined) throw new Error('there is nothing to choose from')
  return item
}

/** Acts on all machines at once. Even if one action fails, it waits for the others. */
export async function inParallel(
  machines: readonly Machine[],
  act: (machine: Machine) => Promise<void>,
): Promise<void> {
  for (const result of await Promise.allSettled(machines.map(act))) {
    if (result.status === 'rejected') throw result.reason
  }
}

/** Repeats a command until it has taken effect, because a busy machine can cause an election. */
export async function insist(
  machine: Machine,
  args: readonly string[],
  input = '',
): Promise<string> {
  const what = `success of "agent ${args.slice(0, 2).join(' ')}" on ${machine.name}`
  return waitFor({ what, timeoutMs: 90_000, everyMs: 1_000 }, async () => {
    const { code, stdout, stderr } = await machine.cli(args, input)
    if (code !== 0 && !/already|name conflicts/.test(stderr)) throw new Error(stderr.trim())
    return stdout.trim()
  })
}

/**
 * Starts a process that removes the lab if this process is killed, so that no loop device stays in
 * use. It notices the kill because its standard input closes. Returns a function that stops it.
 */
function startCleaner(label: string): () => void {
  const program = [process.execPath, join(import.meta.dirname, 'clean-up.program.ts'), label]
  const child = spawn('sh', ['-c', 'read -r line; exec "$@"', 'sh', ...program], {
    detached: true,
    stdio: ['pipe', 'ignore', 'ignore'],
  })
  return () => void child.kill()
}
