// A lab is a set of hosts in namespaces that are connected by a virtual switch. Tests use it to run
// real engines and agents side by side, disconnect them and power them off, all on one machine and
// without touching that machine's network.
//
//                LABEL-sw: the switches, and the router between them
//            br0 10.99.0.1, fd99::1   <--- routes --->   br1 10.98.0.1, fd98::1
//           /        |         \                            |
//        p1 |     p2 |       p3 |     ports: cut(), repair()| p4   (far hosts)
//      eth0 |   eth0 |     eth0 |                      eth0 |
//     10.99.0.11   .12        .13                    10.98.0.14    (LABEL-n1, -n2, ...)
//
// A host with isolation 'machine' also has its own pid, mount and UTS namespaces and its own init.
// Killing the init kills everything on the host immediately, like a power failure. A host with
// isolation 'network' has only a network namespace. No host can reach a public registry, and an
// attempt fails immediately instead of timing out. `putBehindNat` puts a router (lab-router.ts)
// between a host and its port.

import { existsSync, mkdirSync, readFileSync, realpathSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { defaultSocket } from '../../agent/base/daemon-flags.ts'
import { useOwnPrograms } from '../../scripts/lab/packages.ts'
import { type ProcessResult, run } from '../../scripts/process.ts'
import { Daemon, tail } from './daemon.ts'
import { directoryOf, labelOfLab, removeAll, removeStale } from './lab-cleanup.ts'
import { addCable, configure, type End, ip, iptables, runIn } from './lab-commands.ts'
import { addRouter, type NatKind, type Router } from './lab-router.ts'
import { loggedBugs } from './logged-bugs.ts'
import { describeLongestPause } from './pauses.ts'
import { waitFor } from './wait.ts'

export type Isolation = 'machine' | 'network'

export interface LabOptions {
  /** By default, `close` throws if an agent has logged a bug. */
  readonly expectsBugs?: boolean
  /** The number of hosts. They are named n1, n2 and so on. */
  readonly hosts: number
  readonly isolation?: Isolation
  /**
   * The number of hosts, counted from the end, that are in a second subnet behind a router (default
   * 0).
   */
  readonly farHosts?: number
  /** The TCP congestion control algorithm of the hosts. The default is this machine's algorithm. */
  readonly congestion?: 'reno'
  /**
   * The root directory of a Debian release (scripts/lab/root-directory.ts) that the hosts use
   * instead of this machine's root. Each host writes to its own overlay, and can also access this
   * checkout and TMPDIR.
   */
  readonly root?: string | undefined
}

interface Underlay {
  readonly bridge: string
  /** The first three octets of the IPv4 subnet. */
  readonly subnet: string
  readonly subnet6: string
}

const near: Underlay = { bridge: 'br0', subnet: '10.99.0', subnet6: 'fd99::' }
const far: Underlay = { bridge: 'br1', subnet: '10.98.0', subnet6: 'fd98::' }
const gateway = `${near.subnet}.1`
const wireProgram = join(import.meta.dirname, 'programs/delay-wire.program.ts')
const registryNames = 'registry-1.docker.io auth.docker.io index.docker.io'
/** The demo, `make chaos` and the benchmarks also open labs, but they print their own reports. */
const isEndToEndTest = /(^|\/)test\/(e2e|long|machines)\//.test(process.argv[1] ?? '')

let labsOpened = 0

/**
 * Opens a lab, after removing the leftovers of runs that were killed. Requires root. Close the lab
 * in a teardown.
 */
export async function openLab(options: LabOptions): Promise<Lab> {
  useOwnPrograms()
  if (process.getuid?.() !== 0)
    throw new Error('a lab needs root, because it creates network namespaces')
  removeStale()
  const lab = new Lab(options)
  try {
    for (const host of lab.hosts) await host.powerOn()
  } catch (error) {
    lab.close()
    throw error
  }
  return lab
}

/**
 * By default, a signal terminates the process without running the exit handlers that close the
 * labs.
 */
function exitOnSignals(): void {
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) {
    process.once(signal, () => process.exit(1))
  }
}

export class Lab {
  readonly label: string
  readonly directory: string
  readonly hosts: readonly Host[] = []
  readonly #closeOnExit = (): void => this.close()
  readonly #expectsBugs: boolean
  #isClosed = false

  constructor(options: LabOptions) {
    labsOpened += 1
    this.label = labelOfLab(labsOpened)
    this.directory = directoryOf(this.label)
    this.#expectsBugs = options.expectsBugs ?? false
    mkdirSync(this.directory, { recursive: true })
    process.once('exit', this.#closeOnExit)
    if (labsOpened === 1) exitOnSignals()
    this.#addSwitch()
    const { hosts, isolation = 'machine', farHosts = 0, congestion, root } = options
    if (root !== undefined && isolation !== 'machine') {
      throw new Error("only hosts with isolation 'machine' can have their own root directory")
    }
    this.hosts = Array.from({ length: hosts }, (_, index) => {
      const underlay = index < hosts - farHosts ? near : far
      const host = new Host({ lab: this, number: index + 1, isolation, underlay, root })
      if (congestion !== undefined) host.congest(congestion)
      return host
    })
  }

  /** Returns the host at this index, counting from 0. */
  host(index: number): Host {
    const host = this.hosts[index]
    if (host === undefined) throw new Error(`the lab has no host ${index + 1}`)
    return host
  }

  /** Sets the MTU of the router between the two subnets, in both directions. */
  setRouterMtu(mtu: number): void {
    for (const { bridge } of [near, far]) {
      ip('-n', this.namespace('sw'), 'link', 'set', bridge, 'mtu', String(mtu))
    }
  }

  /** Starts a program on the switch, where it can see the traffic between the hosts. */
  startOnSwitch(name: string, command: readonly string[]): Daemon {
    return new Daemon({
      name: `${name} on the switch`,
      enter: this.#enterSwitch,
      command,
      isForked: false,
      logPath: join(this.directory, `${name}.log`),
    })
  }

  /**
   * Runs a program on the switch and waits for it to exit. To the hosts, the program is an external
   * client.
   */
  runOnSwitch(command: readonly string[], timeoutMs = 30_000): Promise<ProcessResult> {
    const [program = '', ...args] = [...this.#enterSwitch, ...command]
    return run(program, args, { timeoutMs })
  }

  /** Adds a switch port (a TAP device) for a virtual machine, and returns the device's name. */
  addTapPort(number: number): string {
    const [middle, name] = [this.namespace('sw'), `tap${number}`]
    ip('-n', middle, 'tuntap', 'add', 'dev', name, 'mode', 'tap')
    ip('-n', middle, 'link', 'set', name, 'master', near.bridge, 'up')
    return name
  }

  get #enterSwitch(): readonly string[] {
    return ['nsenter', `--net=/run/netns/${this.namespace('sw')}`, '--']
  }

  namespace(name: string): string {
    return `${this.label}-${name}`
  }

  /** Kills and removes everything in the lab. It is safe to call this twice. */
  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    process.removeListener('exit', this.#closeOnExit)
    if (isEndToEndTest) this.#printPauses()
    const bugs = this.#expectsBugs ? [] : this.hosts.flatMap((host) => loggedBugs(host.directory))
    removeAll(this.label)
    if (bugs.length > 0) throw new Error(`an agent has contained a bug:\n${bugs.join('\n')}`)
  }

  /**
   * Prints a TAP comment for each agent. A lab cannot know whether its test will fail, but the
   * runner shows the output of a file only if the file has failed.
   */
  #printPauses(): void {
    for (const host of this.hosts) {
      for (const socket of host.agentSockets()) {
        console.log(`# longest pause of the agent on ${host.name}: ${describeLongestPause(socket)}`)
      }
    }
  }

  #addSwitch(): void {
    const name = this.namespace('sw')
    ip('netns', 'add', name)
    ip('-n', name, 'link', 'set', 'lo', 'up')
    for (const { bridge, subnet, subnet6 } of [near, far]) {
      ip('-n', name, 'link', 'add', bridge, 'type', 'bridge')
      ip('-n', name, 'addr', 'add', `${subnet}.1/24`, 'dev', bridge)
      ip('-n', name, 'addr', 'add', `${subnet6}1/64`, 'dev', bridge, 'nodad')
      ip('-n', name, 'link', 'set', bridge, 'up')
    }
    // The switch's namespace also acts as the router between the two subnets.
    const forwards = ['ipv4/ip_forward', 'ipv6/conf/all/forwarding']
    const script = forwards.map((key) => `echo 1 >/proc/sys/net/${key}`).join('; ')
    runIn(name, 'sh', '-ec', script)
  }
}

export class Host {
  readonly name: string
  /** The address on the switch. It differs from `address` only behind NAT. */
  readonly publicAddress: string
  readonly address6: string
  readonly directory: string
  readonly namespace: string
  readonly isolation: Isolation
  readonly lab: Lab
  readonly #port: string
  readonly #root: string | undefined
  #router: Router | undefined
  readonly #underlay: Underlay
  #init: Daemon | undefined
  #boots = 0

  constructor(plan: {
    readonly lab: Lab
    readonly number: number
    readonly isolation: Isolation
    readonly underlay: Underlay
    readonly root: string | undefined
  }) {
    this.lab = plan.lab
    this.#root = plan.root
    this.name = `n${plan.number}`
    this.#underlay = plan.underlay
    this.publicAddress = `${plan.underlay.subnet}.${10 + plan.number}`
    this.address6 = `${plan.underlay.subnet6}${10 + plan.number}`
    this.directory = join(plan.lab.directory, this.name)
    this.namespace = plan.lab.namespace(this.name)
    this.isolation = plan.isolation
    this.#port = `p${plan.number}`
    mkdirSync(this.directory, { recursive: true })
    this.#plugIn()
  }

  /** The address of the host's own interface. */
  get address(): string {
    return this.#router?.hostAddress ?? this.publicAddress
  }

  get router(): Router | undefined {
    return this.#router
  }

  /** The number of times that the host was powered on. It is always 0 with isolation 'network'. */
  get boots(): number {
    return this.#boots
  }

  /** The command prefix that runs a program on this host. */
  get enter(): readonly string[] {
    if (this.isolation === 'network') return ['nsenter', `--net=/run/netns/${this.namespace}`, '--']
    const pid = this.#init?.pid
    if (pid === undefined) throw new Error(`host ${this.name} is powered off`)
    return ['nsenter', `--target=${pid}`, '--mount', '--uts', '--net', '--pid', '--']
  }

  /** Returns the path at which the test can reach a file in this host's mount namespace. */
  pathOf(path: string): string {
    if (this.isolation === 'network') return path
    const pid = this.#init?.pid
    if (pid === undefined) throw new Error(`host ${this.name} is powered off`)
    return `/proc/${pid}/root${path}`
  }

  /** Returns the sockets of agents that `startAgent` or `agent init` has started on this host. */
  agentSockets(): readonly string[] {
    const pid = this.#init?.pid
    const installed = pid === undefined ? [] : [`/proc/${pid}/root${defaultSocket}`]
    return [join(this.directory, 'agent.sock'), ...installed].filter((path) => existsSync(path))
  }

  /** Runs a program on this host and waits for it to exit. */
  run(command: readonly string[], timeoutMs = 30_000): Promise<ProcessResult> {
    const [program = '', ...args] = [...this.enter, ...command]
    return run(program, args, { timeoutMs })
  }

  /** Fetches a URL from this host and returns the body. Throws if the request fails. */
  async fetch(url: string, timeoutMs = 5_000): Promise<string> {
    const seconds = String(timeoutMs / 1000)
    const command = ['curl', '--silent', '--show-error', '--fail', '--max-time', seconds, url]
    const ended = await this.run(command, timeoutMs + 5_000)
    if (ended.code !== 0) throw new Error(`${url} on ${this.name}: ${ended.stderr.trim()}`)
    return ended.stdout
  }

  /**
   * Starts a long-lived program on this host. Its output goes to NAME.log in the host's directory.
   */
  start(name: string, command: readonly string[], env: Record<string, string> = {}): Daemon {
    const logPath = join(this.directory, `${name}.log`)
    // nsenter forks when it enters a pid namespace.
    const isForked = this.isolation === 'machine'
    return new Daemon({
      name: `${name} on ${this.name}`,
      enter: this.enter,
      command,
      isForked,
      logPath,
      env,
    })
  }

  /**
   * Creates the host's namespaces and starts its init. Files from before a power failure are
   * preserved.
   */
  async powerOn(): Promise<void> {
    if (this.isolation === 'network' || this.#init?.isRunning === true) return
    const ready = join(this.directory, 'ready')
    rmSync(ready, { force: true })
    writeFileSync(join(this.directory, 'resolv.conf'), resolvConf)
    writeFileSync(join(this.directory, 'hosts'), hostsFile(this.name))
    const init = new Daemon({
      name: `init of ${this.name}`,
      enter: ['nsenter', `--net=/run/netns/${this.namespace}`, '--'],
      command: [
        ...['unshare', '--mount', '--uts', '--pid', '--fork', '--kill-child', '--mount-proc'],
        ...['--propagation', 'private', '--', 'bash', '-c', initScript],
        ...['skep-lab-init', this.name, this.directory],
        ...(this.#root === undefined ? [] : [this.#root, ...sharedDirectories()]),
      ],
      isForked: true,
      logPath: join(this.directory, 'init.log'),
    })
    this.#init = init
    this.#boots += 1
    await waitFor({ what: `host ${this.name}`, timeoutMs: 20_000, everyMs: 10 }, () => {
      if (!init.isRunning) throw new Error(tail(init.log()))
      return existsSync(ready) && init.pid !== undefined
    })
  }

  /**
   * Simulates a power failure. Every process on the host is killed immediately and writes nothing
   * more.
   */
  async powerOff(): Promise<void> {
    const init = this.#init
    if (init === undefined)
      throw new Error(
        `host ${this.name} cannot be powered off, because its isolation is ${this.isolation}`,
      )
    await init.kill()
  }

  /**
   * Replaces the network namespace of a host that is powered off. As after a real boot, the links,
   * firewall rules and connections of the previous boot are gone, and a cut is repaired. A NAT router
   * keeps running.
   */
  resetNetwork(): void {
    const { namespace, device } = this.#peer
    ip('-n', namespace, 'link', 'delete', device)
    ip('netns', 'delete', this.namespace)
    this.#plugIn()
    this.repair()
  }

  /**
   * Disconnects the host from the switch until `repair` is called. Both sides keep their addresses.
   */
  cut(): void {
    ip('-n', this.lab.namespace('sw'), 'link', 'set', this.#port, 'down')
  }

  repair(): void {
    ip('-n', this.lab.namespace('sw'), 'link', 'set', this.#port, 'up')
  }

  /**
   * Degrades the link to this host with netem options such as "delay 50ms loss 1%". Pass '' to
   * restore the link.
   */
  impair(netem: string): void {
    const qdisc = (...words: readonly string[]): void =>
      runIn(this.lab.namespace('sw'), 'tc', 'qdisc', ...words)
    const target = ['dev', this.#port, 'root']
    if (netem === '') qdisc('delete', ...target)
    else qdisc('replace', ...target, 'netem', ...netem.split(' '))
  }

  /** Blocks all incoming and outgoing UDP, as many corporate firewalls do. */
  blockUdp(): void {
    this.#filterUdp('--insert')
  }

  unblockUdp(): void {
    this.#filterUdp('--delete')
  }

  /**
   * Moves the host to a different address in its subnet, as a new DHCP lease would, and returns the
   * address.
   */
  readdress(): string {
    const { subnet } = this.#underlay
    const address = `${subnet}.${50 + Number(this.name.slice(1))}`
    const own = this.namespace
    ip('-n', own, '-4', 'addr', 'flush', 'dev', 'eth0')
    ip('-n', own, 'addr', 'add', `${address}/24`, 'dev', 'eth0')
    ip('-n', own, 'route', 'replace', 'default', 'via', `${subnet}.1`)
    return address
  }

  /** Blocks the traffic in one direction only. */
  block(way: 'in' | 'out'): void {
    this.#filter(way, '--insert')
  }

  unblock(way: 'in' | 'out'): void {
    this.#filter(way, '--delete')
  }

  /**
   * Limits the bandwidth of this host's link in both directions, with a queue of 400 ms. Each
   * packet is dropped with the probability `loss`.
   */
  throttle({ rate, loss }: { readonly rate: string; readonly loss: number }): void {
    const queue = ['root', 'tbf', 'rate', rate, 'burst', '16kb', 'latency', '400ms']
    for (const [namespace, device] of [
      [this.namespace, 'eth0'],
      [this.lab.namespace('sw'), this.#port],
    ] as const) {
      runIn(namespace, 'tc', 'qdisc', 'replace', 'dev', device, ...queue)
    }
    for (const chain of ['INPUT', 'OUTPUT']) {
      const match = ['--match', 'statistic', '--mode', 'random', '--probability', String(loss)]
      iptables(this.namespace, '--insert', chain, ...match, '--jump', 'DROP')
    }
  }

  /** Chooses the congestion control of sockets that are opened from now on. */
  congest(name: string): void {
    const script = `echo ${name} >/proc/sys/net/ipv4/tcp_congestion_control`
    runIn(this.namespace, 'sh', '-ec', script)
  }

  /**
   * Gives this host a slow link with high latency. Each direction has the given bit rate and delay,
   * and a queue of 400 ms. Each packet is dropped with the probability `loss`.
   */
  async addSlowLink(line: {
    readonly bitsPerSecond: number
    readonly delayMs: number
    readonly loss: number
  }): Promise<void> {
    const middle = this.lab.namespace('sw')
    const number = Number(this.name.slice(1))
    const [near, far, bridge] = [`l${number}n`, `l${number}f`, `lb${number}`]
    const values = [line.bitsPerSecond, line.delayMs, line.loss].map(String)
    const wire = new Daemon({
      name: `wire of ${this.name}`,
      enter: ['nsenter', `--net=/run/netns/${middle}`, '--'],
      command: [
        ...[process.execPath, '--disable-warning=ExperimentalWarning', wireProgram],
        ...[near, far, ...values],
      ],
      isForked: false,
      logPath: join(this.directory, 'wire.log'),
    })
    await waitFor({ what: `wire of ${this.name}`, timeoutMs: 20_000, everyMs: 20 }, () => {
      if (!wire.isRunning) throw new Error(tail(wire.log()))
      return wire.log().includes('ready')
    })
    ip('-n', middle, 'link', 'add', bridge, 'type', 'bridge')
    ip('-n', middle, 'link', 'set', bridge, 'up')
    ip('-n', middle, 'link', 'set', near, 'master', bridge, 'up')
    ip('-n', middle, 'link', 'set', far, 'master', this.#underlay.bridge, 'up')
    ip('-n', middle, 'link', 'set', this.#port, 'master', bridge)
  }

  /**
   * Puts a NAT router between this host and the switch, even while the host runs. The host gets a
   * private address and loses its IPv6 address.
   */
  putBehindNat(kind: NatKind = 'shop'): void {
    const namespace = `${this.namespace}-rt`
    this.#router = addRouter(namespace, kind, this.publicAddress)
    ip('-n', this.lab.namespace('sw'), 'link', 'set', this.#port, 'netns', namespace)
    ip('-n', namespace, 'link', 'set', this.#port, 'name', 'lan')
    ip('-n', this.namespace, 'addr', 'flush', 'dev', 'eth0')
    this.#configureLink()
    addCable({ namespace, device: 'wan' }, this.#switchPort)
    this.#joinSwitch({ namespace, device: 'wan' })
  }

  get #switchPort(): End {
    return { namespace: this.lab.namespace('sw'), device: this.#port }
  }

  /** The other end of the host's cable. */
  get #peer(): End {
    const router = this.#router
    return router === undefined ? this.#switchPort : { namespace: router.namespace, device: 'lan' }
  }

  #filterUdp(action: '--insert' | '--delete'): void {
    for (const [chain, flag] of [
      ['INPUT', '--in-interface'],
      ['OUTPUT', '--out-interface'],
    ] as const) {
      const match = [flag, 'eth0', '--protocol', 'udp', '--jump', 'DROP']
      iptables(this.namespace, action, chain, ...match)
    }
  }

  #filter(way: 'in' | 'out', action: '--insert' | '--delete'): void {
    const [chain = '', flag = ''] =
      way === 'in' ? ['INPUT', '--in-interface'] : ['OUTPUT', '--out-interface']
    iptables(this.namespace, action, chain, flag, 'eth0', '--jump', 'DROP')
  }

  #plugIn(): void {
    ip('netns', 'add', this.namespace)
    ip('-n', this.namespace, 'link', 'set', 'lo', 'up')
    addCable({ namespace: this.namespace, device: 'eth0' }, this.#peer)
    this.#configureLink()
    if (this.isolation === 'network') this.#refuseNameServers()
  }

  /** Configures both ends of the host's cable. */
  #configureLink(): void {
    const own = { namespace: this.namespace, device: 'eth0' }
    if (this.#router === undefined) {
      ip('-n', this.namespace, 'addr', 'add', `${this.address6}/64`, 'dev', 'eth0', 'nodad')
      this.#joinSwitch(own)
    } else {
      configure(this.#peer, this.#router.gateway)
      configure(own, this.address, this.#router.gateway)
    }
  }

  /** Configures both ends of the cable that leads from the switch to the host or to its router. */
  #joinSwitch(end: End): void {
    const { bridge, subnet } = this.#underlay
    ip('-n', this.lab.namespace('sw'), 'link', 'set', this.#port, 'master', bridge, 'up')
    configure(end, this.publicAddress, `${subnet}.1`)
  }

  /**
   * Without its own mount namespace, the host sees this machine's resolv.conf, so those name
   * servers are marked unreachable.
   */
  #refuseNameServers(): void {
    for (const line of readFileSync('/etc/resolv.conf', 'utf8').split('\n')) {
      const server = /^nameserver\s+(\S+)/.exec(line)?.[1]
      if (server === undefined || server.startsWith('127.')) continue
      const family = server.includes(':') ? '-6' : '-4'
      ip(family, '-n', this.namespace, 'route', 'add', 'unreachable', server)
    }
  }
}

// No name server runs on the switch, so DNS queries and attempts to reach a registry fail
// immediately.
export const resolvConf = `nameserver ${gateway}\noptions timeout:1 attempts:1\n`

export function hostsFile(name: string): string {
  return `127.0.0.1 localhost\n::1 localhost\n127.0.1.1 ${name}\n127.0.0.1 ${registryNames}\n`
}

/**
 * Returns the directories that a host with its own root directory must still see at the same paths.
 */
export function sharedDirectories(): readonly string[] {
  const checkout = join(import.meta.dirname, '../..')
  // A worktree may link to another checkout's packages.
  const packages = realpathSync(join(checkout, 'node_modules'))
  return [tmpdir(), checkout, ...(packages.startsWith(`${checkout}/`) ? [] : [packages])]
}

/**
 * The init of a host with isolation 'machine'. It switches to the host's root directory if there is
 * one, mounts the /sys of its network namespace (keeping the cgroups) and an empty /run, and sets
 * the host name and DNS configuration. After that, it only reaps orphaned processes.
 */
const initScript = `
set -e
name=$1 folder=$2
shift 2
if [ $# -gt 0 ]; then
  lower=$1; shift
  layers=$folder/root
  mkdir -p "$layers"
  mount -t tmpfs tmpfs "$layers"
  mkdir "$layers/upper" "$layers/work" "$layers/merged"
  mount -t overlay overlay "$layers/merged" \\
    -o "lowerdir=$lower,upperdir=$layers/upper,workdir=$layers/work"
  cd "$layers/merged"
  for shared in /proc /sys /dev "$@"; do
    mkdir -p ".$shared"
    mount --rbind "$shared" ".$shared"
  done
  mkdir old-root
  pivot_root . old-root
  cd /
  umount -l /old-root
  rmdir /old-root
  touch /etc/resolv.conf /etc/hosts
fi
hostname "$name"
cgroups=$(mktemp -d "$folder/cgroups.XXXX")
mount --rbind /sys/fs/cgroup "$cgroups"
umount -l /sys
mount -t sysfs sysfs /sys
mount --rbind "$cgroups" /sys/fs/cgroup
umount -l "$cgroups"
rmdir "$cgroups"
mount -t tmpfs tmpfs /run
mkdir -p /run/docker /run/lock /run/netns
for file in resolv.conf hosts; do
  mount --bind "$folder/$file" "$(readlink -f /etc/$file)"
done
set +e
trap : TERM INT
touch "$folder/ready"
while :; do sleep infinity & wait; done
`
