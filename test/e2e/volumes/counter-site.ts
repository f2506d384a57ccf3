// Creates a cluster for tests of moves and copies, and a service that appends consecutive numbers to
// a file. A lost write or a second writer shows as a gap or a repetition in that file.
//
//   n1   a manager with the built-in runtime
//   n2   a worker with Docker
//   n3   a worker with the built-in runtime behind NAT, so that rounds from n2 are relayed

import type { Test } from 'tap'
import type { NodeJson, VolumeJson } from '../../../agent/cli/api-json.ts'
import { formatStatus } from '../../../agent/cli/status/report.ts'
import { applyChange, type OverviewChange } from '../../../core/status/overview.ts'
import { startAgent } from '../../support/agent.ts'
import { tail } from '../../support/daemon.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

export const n1 = 0
export const n2 = 1
export const n3 = 2

/** Each line holds a number and the node's name. The last line of a task ends with "stopped". */
const counter = `
n=$(tail -n 1 /data/log 2>/dev/null | cut -d ' ' -f 1)
trap 'isStopping=1' TERM
while [ -z "$isStopping" ]; do n=$((n + 1)); echo "$n $NODE" >>/data/log; sleep 0.05; done
echo "$((n + 1)) $NODE stopped" >>/data/log`

export async function openCounterSite(t: Test): Promise<CounterSite> {
  const lab = await openLab({ hosts: 3 })
  t.teardown(() => lab.close())
  lab.host(n3).putBehindNat()
  // The hosts share a file system, so each needs its own mount for pinned directories.
  const mount = ['mount', '--mkdir', '-t', 'tmpfs', 'tmpfs', `${lab.directory}/srv`]
  for (const host of lab.hosts) await host.run(mount)
  const engine = await startEngine(lab.host(n2))
  const agents = await Promise.all(
    lab.hosts.map(async (host, place) => {
      const agent = await startAgent(host, place === n2 ? { engine } : {})
      await importImage(place === n2 ? engine : agent, shellImage())
      return agent
    }),
  )
  const site = new CounterSite({ lab, agents, engines: [engine] })
  await site.must(n1, 'swarm', 'init', '--dispatcher-heartbeat', '2s')
  const token = await site.must(n1, 'token', 'worker', '-q')
  await Promise.all([n2, n3].map((place) => site.must(place, 'join', token)))
  await site.awaitNodes((lines) => lines.filter(({ status }) => status === 'Ready').length === 3)
  return site
}

export class CounterSite extends Cluster {
  /** Starts the counter on a node. The service is free to move afterwards. */
  async startCounter(name: string, place: number, ...flags: readonly string[]): Promise<void> {
    const others = this.lab.hosts.filter((_, index) => index !== place)
    const setOthers = (availability: string): Promise<unknown> =>
      Promise.all(others.map(({ name }) => this.#setAvailability(name, availability)))
    const mount = flags.includes('--mount') ? [] : ['--mount', `source=${name},target=/data`]
    await setOthers('pause')
    await this.must(
      n1,
      ...[
        'service',
        'create',
        '--detach',
        '--no-resolve-image',
        '--name',
        name,
        ...mount,
        ...flags,
      ],
      ...['--env', 'NODE={{.Node.Hostname}}', '--stop-grace-period', '3s'],
      ...['skep/shell:1', 'sh', '-c', counter],
    )
    await this.awaitRunning(name, 1)
    await setOthers('active')
  }

  /** Runs a shell script on a node, in the directory of a volume, and returns its output. */
  async inVolume(place: number, name: string, script: string): Promise<string> {
    const directory = name.startsWith('/') ? name : await this.#mountpoint(place, name)
    const command = ['sh', '-ec', `cd "$0"; ${script}`, directory]
    const { code, stdout, stderr } = await this.lab.host(place).run(command)
    if (code !== 0) throw new Error(`${script}: ${stderr}`)
    return stdout.trim()
  }

  async hasVolume(place: number, name: string): Promise<boolean> {
    return (await this.agent(place).request({ path: `/volumes/${name}` })).status === 200
  }

  /**
   * Waits until the counter writes on a node, and returns the history of its file, such as
   * "n1 stopped n2". Throws if the numbers are not consecutive.
   */
  async awaitCounting(place: number, volume: string): Promise<string> {
    const { name } = this.lab.host(place)
    const lines = await this.until(`writes on ${name}`, async () => {
      const found = (await this.inVolume(place, volume, 'cat log')).split('\n')
      return found.at(-1)?.endsWith(` ${name}`) === true && found
    })
    const wrong = lines.findIndex((line, index) => !line.startsWith(`${index + 1} `))
    if (wrong >= 0) throw new Error(`line ${wrong + 1} of the counter's file is "${lines[wrong]}"`)
    const words = lines.map((line) => line.split(' ').at(-1))
    return words.filter((word, index) => word !== words[index - 1]).join(' ')
  }

  /** Waits until the managers know of a complete copy on a node. */
  async awaitCopy(place: number, volume: string): Promise<void> {
    const pattern = new RegExp(`^copy on ${this.lab.host(place).name} \\([^)]* old\\)`)
    await this.until(`copy of ${volume}`, async () => {
      const listed = await this.agent(n1).json({ path: '/skep/volumes' })
      return (listed as { readonly Volumes: readonly VolumeJson[] }).Volumes.some(
        ({ Name, Notes = [] }) => Name === volume && Notes.some(({ Text }) => pattern.test(Text)),
      )
    })
  }

  /**
   * Waits until the text of `agent status` matches. Its line breaks count as spaces. The text is
   * formatted in this process, because starting the CLI for each poll takes more CPU than the cluster.
   */
  awaitStatus(pattern: RegExp): Promise<RegExpExecArray> {
    const io = { env: {}, stdout: {} } as Parameters<typeof formatStatus>[1]
    return this.until(`status ${pattern}`, async () => {
      const change = await this.agent(n1).json({ path: '/skep/overview?services=false' })
      const text = formatStatus(applyChange(undefined, change as OverviewChange), io).toString()
      return pattern.exec(text.replaceAll(/\s+/g, ' ')) ?? undefined
    })
  }

  /** Waits for a condition, and shows the cluster's state if the condition is not met. */
  until<T>(what: string, ask: () => Promise<T | undefined | false>): Promise<T> {
    const describe = async (): Promise<string> => {
      const shown = await Promise.all([this.cli(n1, 'status'), this.cli(n1, 'volume', 'ls')])
      const logs = this.agents.map((agent) => tail(agent.log(), 15))
      return [...shown.map(({ stdout }) => stdout), ...logs].join('\n\n')
    }
    return waitFor({ what, timeoutMs: 120_000, everyMs: 200, describe }, ask)
  }

  /** Repeats the update if the node's version has changed in the meantime. */
  #setAvailability(name: string, Availability: string): Promise<boolean> {
    return this.until(`availability ${Availability} of ${name}`, async () => {
      const { Spec, Version } = (await this.agent(n1).json({ path: `/nodes/${name}` })) as NodeJson
      const path = `/nodes/${name}/update?version=${Version?.Index}`
      await this.agent(n1).json({ method: 'POST', path, body: { ...Spec, Availability } })
      return true
    })
  }

  async #mountpoint(place: number, name: string): Promise<string> {
    const volume = await this.agent(place).json({ path: `/volumes/${name}` })
    return (volume as { readonly Mountpoint: string }).Mountpoint
  }
}
