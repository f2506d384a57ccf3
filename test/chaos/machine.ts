// Turns a lab host into a small edge device that runs the agent without address flags, and by default
// with the built-in runtime. Only the disk survives a boot. The network stack, /run, the cgroups and
// the boot ID are new each time.
//
// libfaketime shifts the wall clock of the agent and its commands. Monotonic clocks, file times,
// Docker, containers and traffic processes keep the real time.

import {
  appendFileSync,
  copyFileSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { trafficCommand } from '../../agent/traffic/mailbox.ts'
import { readTextIfAny } from '../../net/linux/kernel-files.ts'
import { faketimeLibrary } from '../../scripts/lab/packages.ts'
import { type ProcessResult, run } from '../../scripts/process.ts'
import { agentCommand } from '../support/agent.ts'
import { type Daemon, tail } from '../support/daemon.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { Engine } from '../support/engine.ts'
import { builtAgent } from '../support/executables.ts'
import type { Host } from '../support/lab.ts'
import { thawAll } from '../support/lab-cleanup.ts'
import { type Answer, type Ask, request } from '../support/unix-http.ts'
import { waitFor } from '../support/wait.ts'
import { awaitRelease, dropUnsyncedData, whileFrozen } from './disk.ts'

/** All machines use the same paths, so that a copy of a disk can boot on another machine. */
export const mountPath = '/run/disk'
const socketPath = '/run/skep/agent.sock'
const dockerPath = `${mountPath}/docker`
const startTimeoutMs = 90_000
const stopTimeoutMs = 90_000
/** libfaketime reads the clock file at this interval. */
const clockCacheSeconds = 1

/** The way in which a client on the switch reaches a machine. */
export interface Entrance {
  /** A command prefix that moves the client behind the machine's router if that router admits nothing. */
  readonly enter: readonly string[]
  readonly address: string
}

export class Machine {
  readonly host: Host
  readonly name: string
  readonly image: string
  readonly logPath: string
  /** The images of the data disks that the next boot mounts, by their mount points. */
  readonly dataDisks = new Map<string, string>()
  /** A script that runs at each boot, before the data disks are mounted. */
  bootHook = ''
  /** Additional flags for `agent daemon`. */
  flags: readonly string[] = []
  /** The share of one CPU that the agent and its containers have after the next start of the agent. */
  cpuPercent: number | undefined
  readonly #clockPath: string
  readonly #failedTrafficPids = new Set<number>()
  #executable: string | undefined
  #leasedAddress: string | undefined
  #agent: Daemon | undefined
  #engine: Engine | undefined
  #isOn = false

  constructor(host: Host) {
    this.host = host
    this.name = host.name
    this.image = join(host.directory, 'disk.img')
    this.logPath = join(host.directory, 'agent.log')
    this.#clockPath = join(host.directory, 'clock')
    this.#writeClock(0)
  }

  get address(): string {
    return this.#leasedAddress ?? this.host.address
  }

  get entrance(): Entrance {
    const { router, publicAddress } = this.host
    if (router === undefined) return { enter: [], address: this.address }
    if (router.admitsConnections) return { enter: [], address: publicAddress }
    const enter = ['nsenter', `--net=/run/netns/${router.namespace}`, '--']
    return { enter, address: this.address }
  }

  get isOn(): boolean {
    return this.#isOn
  }

  get isAgentRunning(): boolean {
    return this.#agent?.isRunning === true
  }

  /** Gives the machine its own copy of the executable, which an upgrade may replace. */
  copyExecutable(): void {
    this.#executable = join(this.host.directory, 'bin/agent')
    mkdirSync(dirname(this.#executable))
    copyFileSync(builtAgent(), this.#executable)
  }

  /** Lets the machine run its containers with Docker. Call this before the first boot. */
  installDocker(flags: readonly string[]): void {
    this.#engine = new Engine(this.host, { flags, dataRoot: dockerPath })
  }

  /** Returns the directory that holds the files of a named volume or a pinned directory. */
  directoryOf(volume: string): string {
    if (volume.startsWith('/')) return volume
    const root = this.#engine === undefined ? `${mountPath}/skep/runtime` : dockerPath
    return `${root}/volumes/${volume}/_data`
  }

  /** Boots the machine and waits until the agent responds. */
  async boot(): Promise<void> {
    await this.host.powerOff()
    this.host.resetNetwork()
    await this.host.powerOn()
    this.#isOn = true
    const cgroup = `${this.host.lab.label}/${this.name}-${this.host.boots}`
    const mac = `02:00:00:00:00:${this.name.slice(1).padStart(2, '0')}`
    await this.shell(bootScript + this.bootHook, this.image, cgroup, mac)
    for (const [path, image] of this.dataDisks) {
      await this.shell('mkdir -p "$2"; mount -o loop,noinit_itable "$1" "$2"', image, path)
    }
    await this.lease(this.address)
    await this.#engine?.start()
    await this.startAgent()
  }

  /**
   * Cuts the power. The machine sends no further packet and loses all unsynced data. Its containers
   * and traffic processes end with its PID namespace.
   */
  async cutPower(): Promise<void> {
    this.#isOn = false
    this.host.cut()
    await this.killAgent()
    const disks = new Map(this.dataDisks).set(mountPath, this.image)
    for (const [path, image] of disks) await dropUnsyncedData(image, this.host.pathOf(path))
    thawAll(`${this.host.lab.label}/${this.name}-${this.host.boots}`)
    await this.host.powerOff()
    for (const image of disks.values()) await awaitRelease(image)
  }

  /** Shuts the machine down as an init system does. The marker tells the agent about the shutdown. */
  async shutDown(): Promise<void> {
    writeFileSync(this.host.pathOf(`${socketPath}.stop`), '')
    await this.stopAgent()
    await this.#engine?.stop()
    await this.shell('sync --file-system "$@"', mountPath, ...this.dataDisks.keys())
    await this.cutPower()
  }

  async startAgent(): Promise<void> {
    const runtime =
      this.#engine === undefined
        ? ['--runtime', 'embedded']
        : ['--runtime', 'docker', '--docker-host', this.#engine.url]
    const flags = ['--state-dir', `${mountPath}/skep`, ...runtime, ...this.flags]
    const { cpuPercent } = this
    const limit = cpuPercent === undefined ? [] : ['sh', '-ec', cpuScript, 'sh', `${cpuPercent}`]
    const agent = this.host.start('agent', [...limit, ...this.#command(), 'daemon', ...flags])
    this.#agent = agent
    const what = `response from the agent on ${this.name}`
    await waitFor(
      { what, timeoutMs: startTimeoutMs, everyMs: 100, describe: () => tail(agent.log()) },
      async () => !agent.isRunning || (await this.request({ path: '/_ping' })).status === 200,
    )
    if (!agent.isRunning) throw new Error(`the agent on ${this.name} exited:\n${tail(agent.log())}`)
  }

  async stopAgent(): Promise<void> {
    await this.#agent?.stop(stopTimeoutMs)
  }

  /** Runs `agent restart`, which keeps the process and the unlock key. */
  restartAgent(): Promise<void> {
    return this.#control('restart')
  }

  /** Runs `agent stop`, which also stops the containers. */
  stopNode(): Promise<void> {
    return this.#control('stop')
  }

  async #control(command: 'restart' | 'stop'): Promise<void> {
    const args = [command, '--state-dir', `${mountPath}/skep`]
    const { code, stderr } = await this.cli(args, '', stopTimeoutMs + startTimeoutMs)
    if (code !== 0) throw new Error(`"agent ${command}" on ${this.name} failed: ${stderr.trim()}`)
  }

  /** Restarts the agent as the init script does. The marker announces the next agent. */
  async restartService(): Promise<void> {
    const marker = this.host.pathOf(`${socketPath}.stop.restart`)
    writeFileSync(marker, '')
    await this.stopAgent()
    rmSync(marker, { force: true })
    await this.startAgent()
  }

  /** The traffic process keeps serving the ports, as it does after `freezeAgent`. */
  async killAgent(): Promise<void> {
    await this.#agent?.kill()
  }

  freezeAgent(): void {
    this.#agent?.pause()
  }

  thawAgent(): void {
    this.#agent?.resume()
  }

  /** Returns the IDs of the traffic processes in the machine's PID namespace. */
  trafficPids(): readonly number[] {
    const path = this.host.pathOf('/proc')
    return readdirSync(path)
      .map(Number)
      .filter(
        (pid) =>
          pid > 0 && readTextIfAny(`${path}/${pid}/cmdline`).includes(`\0${trafficCommand}\0`),
      )
  }

  /** Sends a signal to the machine's traffic processes, and returns their IDs. */
  async signalTraffic(signal: 'KILL' | 'STOP' | 'CONT'): Promise<readonly number[]> {
    const pids = this.trafficPids()
    // A retired process can exit at any time.
    const script = 'kill -s "$1" "$2" || [ ! -e "/proc/$2" ]'
    for (const pid of pids) await this.shell(script, signal, `${pid}`)
    return pids
  }

  /** Records that the test has caused the failure of these processes. */
  expectTrafficFailures(pids: readonly number[]): void {
    for (const pid of pids) this.#failedTrafficPids.add(pid)
  }

  /** Removes the expected failures from the log, because the lab would report them as bugs. */
  dropExpectedFailures(): void {
    if (this.#failedTrafficPids.size === 0) return
    const lines = readFileSync(this.logPath, 'utf8').split('\n')
    const pidOf = (line: string): number =>
      Number(/traffic\.failed.*?\bpid\W+(\d+)/.exec(line)?.[1])
    const kept = lines.filter((line) => !this.#failedTrafficPids.has(pidOf(line)))
    writeFileSync(this.logPath, kept.join('\n'))
  }

  /** Replaces the address and announces it, as a DHCP client does. The machine may be off. */
  async lease(address: string): Promise<void> {
    this.#leasedAddress = address
    if (this.#isOn) await this.shell(leaseScript, address)
  }

  /**
   * Sets the wall clock's offset from the real time, and waits until the agent can see it. Offsets
   * are whole minutes, so that a minute starts at the same moment on all clocks.
   */
  async setClock(offsetMinutes: number): Promise<void> {
    this.#writeClock(offsetMinutes)
    if (this.isAgentRunning) await sleep(2 * clockCacheSeconds * 1000)
  }

  async fillDisk(): Promise<void> {
    await this.shell(fillScript)
  }

  async freeDisk(): Promise<void> {
    // Without the sync, a power cut in the next round would bring the files back.
    await this.shell(`rm ${mountPath}/filler-* && sync --file-system ${mountPath}`)
  }

  /** Lets every write to the disk wait while `act` runs. */
  whileDiskStalls<T>(act: () => Promise<T>): Promise<T> {
    return whileFrozen(this.image, this.host.pathOf(mountPath), act)
  }

  /** Makes ext4 find an error, and refuse all writes until the next boot. */
  async breakDisk(): Promise<void> {
    await this.shell(breakScript)
  }

  /** Drops the packets to and from other machines while `act` runs. The link stays up. */
  whileSilent(act: () => Promise<unknown>): Promise<void> {
    return this.#whileDropping({ sent: '', received: '' }, act)
  }

  /** Drops the packets of the existing TCP connections while `act` runs, as after a NAT reset. */
  async whileFlowsAreLost(act: () => Promise<unknown>): Promise<void> {
    const { stdout } = await this.host.run(['ss', '-Htn', 'state', 'established'])
    const flows = [...stdout.matchAll(/:(\d+) +\S+:(\d+)\s/g)].map(([, own, other]) => {
      return `${own} . ${other}`
    })
    const sent = `tcp sport . tcp dport { ${flows} }`
    await this.#whileDropping({ sent, received: `tcp dport . tcp sport { ${flows} }` }, act)
  }

  /** The switch drops the packets, because the machine's firewall would report the loss to TCP. */
  async #whileDropping(
    { sent, received }: { readonly sent: string; readonly received: string },
    act: () => Promise<unknown>,
  ): Promise<void> {
    const [table, port] = [`table bridge ${this.name}`, `p${this.name.slice(1)}`]
    const nft = async (script: string): Promise<void> => {
      const { code, stderr } = await this.host.lab.runOnSwitch(['nft', script])
      if (code !== 0) throw new Error(stderr.trim())
    }
    // Unlike the hook `forward`, these hooks also see the packets of the clients on the switch.
    await nft(`${table} {
      chain sent {
        type filter hook prerouting priority 0
        iifname ${port} ${sent} drop
      }
      chain received {
        type filter hook postrouting priority 0
        oifname ${port} ${received} drop
      }
    }`)
    try {
      await act()
    } finally {
      await nft(`delete ${table}`)
    }
  }

  /** Runs `agent ARGS` on this machine. Throws if the machine is off. */
  async cli(args: readonly string[], input = '', timeoutMs = 30_000): Promise<ProcessResult> {
    const [program = '', ...rest] = [...this.host.enter, ...this.#command(), ...args]
    const env = { ...process.env, AGENT_HOST: `unix://${socketPath}`, NO_COLOR: '1' }
    return run(program, rest, { timeoutMs, env, input })
  }

  /** Runs Docker's CLI against the agent's socket. Throws if the command fails. */
  docker(...args: readonly string[]): Promise<string> {
    return mustDocker({ host: `unix://${this.host.pathOf(socketPath)}` }, ...args)
  }

  async request(ask: Omit<Ask, 'socket'>): Promise<Answer> {
    return request({ ...ask, socket: this.host.pathOf(socketPath) })
  }

  /** Adds a line to the agent's log, so that the log shows what the test did at that moment. */
  note(line: string): void {
    appendFileSync(this.logPath, `--- ${line}\n`)
  }

  #command(): readonly string[] {
    return [
      'env',
      `LD_PRELOAD=${faketimeLibrary}`,
      `FAKETIME_TIMESTAMP_FILE=${this.#clockPath}`,
      `FAKETIME_CACHE_DURATION=${clockCacheSeconds}`,
      'FAKETIME_DONT_FAKE_MONOTONIC=1',
      'FAKETIME_FORCE_MONOTONIC_FIX=0',
      'NO_FAKE_STAT=1',
      ...(this.#executable === undefined ? agentCommand() : [this.#executable]),
    ]
  }

  #writeClock(offsetMinutes: number): void {
    const sign = offsetMinutes < 0 ? '' : '+'
    writeFileSync(`${this.#clockPath}.new`, `${sign}${offsetMinutes * 60}\n`)
    renameSync(`${this.#clockPath}.new`, this.#clockPath)
  }

  async shell(script: string, ...args: readonly string[]): Promise<void> {
    const ended = await this.host.run(['sh', '-ec', script, 'sh', ...args], 60_000)
    if (ended.code !== 0) throw new Error(`a script on ${this.name} failed: ${ended.stderr.trim()}`)
  }
}

/**
 * Each boot sees a new subtree as the root of every cgroup hierarchy, of either version. Otherwise a
 * clone would share the cgroups of the original's containers. Taking eth0 down removes the lab's
 * static IPv6 address, which would give the nodes a path that never changes.
 */
const bootScript = `
image=$1 cgroup=$2 mac=$3
for tree in $(awk '$3 ~ /^cgroup2?$/ && $2 ~ "^/sys/fs/cgroup" { print $2 }' /proc/self/mounts | sort -u); do
  mkdir -p "$tree/$cgroup"
  for controller in $(cat "$tree/cgroup.controllers" 2>/dev/null); do
    case $controller in cpu | memory | pids) ;; *) continue ;; esac
    for parent in "$tree" "$tree/\${cgroup%/*}"; do
      echo "+$controller" >"$parent/cgroup.subtree_control" || true
    done
  done
  # With version 1, a new cpuset is empty, and Docker could not start a container below it.
  for file in cpuset.cpus cpuset.mems; do
    [ -e "$tree/tasks" ] && [ -e "$tree/$file" ] || continue
    for child in "\${cgroup%/*}" "$cgroup"; do cat "$tree/$file" >"$tree/$child/$file"; done
  done
  mount --bind "$tree/$cgroup" "$tree"
  # /proc/PID/cgroup still shows the full path, with which the agent finds a container's freezer.
  mkdir -p "$tree/$cgroup"
  mount --bind "$tree" "$tree/$cgroup"
done
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
mount -t tmpfs tmpfs /dev/shm
mkdir ${mountPath}
mount -o loop,noinit_itable "$image" ${mountPath}
ip link set eth0 down
ip link set eth0 address "$mac" up
`

const leaseScript = `
ip -4 address flush dev eth0
ip address add "$1/24" dev eth0
ip route replace default via "\${1%.*}.1"
timeout 0.2 busybox arping -q -U -c 1 -I eth0 "$1" || true
`

/** Both commands end with ENOSPC. The second takes the blocks that the first one leaves. */
const fillScript = `
fallocate --length 1G ${mountPath}/filler-1 || true
cat /dev/zero >${mountPath}/filler-2 || true
`

const breakScript = `
mount -o remount,errors=remount-ro ${mountPath}
echo test >"/sys/fs/ext4/$(basename "$(findmnt -fno SOURCE ${mountPath})")/trigger_fs_error"
`

/** Limits the boot's cgroup, and runs a command in it. With version 2, only a leaf can have processes. */
const cpuScript = `
quota=$(($1 * 200)) cgroup=/sys/fs/cgroup
shift
if [ -e $cgroup/cpu.max ]; then
  echo "$quota 20000" >$cgroup/cpu.max
  mkdir -p $cgroup/agent
  echo $$ >$cgroup/agent/cgroup.procs
else
  echo 20000 >$cgroup/cpu/cpu.cfs_period_us
  echo $quota >$cgroup/cpu/cpu.cfs_quota_us
  echo $$ >$cgroup/cpu/cgroup.procs
fi
exec "$@"
`
