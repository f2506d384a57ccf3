// The top level of a traffic process. It executes the agent's orders, and keeps serving from its last
// tables while no agent is attached.
//
//   new --tables--> listening <--tables--> retired: only keeps its connections
//                       '------leave: hold------> holding: only keeps its sockets

import { present } from '../../../core/base/assert.ts'
import { defined } from '../../../core/base/defined.ts'
import { equal } from '../../../core/base/equal.ts'
import { createIngress, type Ingress } from '../../../net/balance/ingress.ts'
import { emptyDnsTable } from '../../../net/dns/dns-table.ts'
import { NameService } from '../../../net/dns/name-service.ts'
import { fstatSync } from '../../../net/linux/kernel-files.ts'
import {
  closeUnclaimedSockets,
  inheritSockets,
  keptSockets,
  type NamedSocket,
  preserveSockets,
  unclaimedSockets,
} from '../../../net/linux/sockets/kept-sockets.ts'
import { closeFd } from '../../../net/native/ffi.ts'
import { OutsideRequests } from '../../../net/web/guards/auth-calls.ts'
import { openWebProxy } from '../../../net/web/web-server.ts'
import type { Clock } from '../../base/clock.ts'
import { processCpuMs } from '../../base/memory.ts'
import type { ChannelEnd } from '../channel.ts'
import type { Fate, Order, Question, Reply, TablesOrder } from '../messages.ts'
import { retiredMsMax } from '../succession.ts'
import { applyChange, emptyTables } from '../tables.ts'
import { AgentLink } from './agent-link.ts'
import { Mesh } from './mesh.ts'
import { serveMeshStream } from './mesh-streams.ts'
import { TunnelPool } from './tunnel-pool.ts'

/** How long the process waits for an agent. The managers wait a minute too, and a trial can take ten. */
const waitMsMax = { pause: 60_000, hold: 600_000 }
/** How long the requests that cannot survive the agent's stop may take to finish. */
const finishMsMax = 2_000
const finishCheckMs = 20

export class TrafficServer {
  readonly link: AgentLink
  readonly #build: string
  readonly #clock: Clock
  readonly #ingress: Ingress
  readonly #names: NameService
  readonly #tunnels: TunnelPool
  readonly #mesh: Mesh
  readonly #outside: OutsideRequests
  #tables = emptyTables
  /** The time at which the process stopped listening. It is undefined while it listens. */
  #retiredAtMs: number | undefined
  #endAtMs = Infinity
  #isHolding = false
  #isProven = false
  /** What the current agent knows from earlier replies. */
  #reported: Pick<Reply, 'ports' | 'sockets' | 'failures'> = {}

  /** `clock.nowMs` must not be stepped. */
  constructor({ build, clock }: { readonly build: string; readonly clock: Clock }) {
    const link = new AgentLink({
      clock,
      onOrder: (order, fds) => this.#execute(order, fds),
      onStream: (stream) => serveMeshStream(this.#ingress, stream),
      onLost: () => {
        this.#mesh.reset()
        this.#outside.failAll({ status: 503, reason: "this node's agent is restarting" })
      },
    })
    const { log } = link
    this.link = link
    this.#build = build
    this.#clock = clock
    this.#retiredAtMs = clock.steadyMs()
    this.#outside = new OutsideRequests(link.report)
    this.#names = new NameService({ clock, log })
    this.#tunnels = new TunnelPool({
      ingress: () => this.#ingress,
      onClosed: (tunnelId) => link.channel?.send({ type: 'tunnel-closed', tunnelId }),
      onSuperseded: (nodeId) => link.channel?.send({ type: 'want', nodeId }),
      clock,
      log,
    })
    this.#mesh = new Mesh({
      tunnels: this.#tunnels,
      streams: link,
      clock,
      // The agent passes new tunnels to the listening process.
      want: (nodeId) => {
        const mayAsk = link.isReady && this.#retiredAtMs === undefined
        if (mayAsk) link.channel?.send({ type: 'want', nodeId })
        return mayAsk
      },
    })
    this.#ingress = createIngress({
      log,
      clock,
      mesh: this.#mesh.dialer,
      openWeb: openWebProxy,
      onAccess: (batch) => link.report({ type: 'access', batch }),
      askOutside: (question, sink) => this.#outside.send(question, sink),
    })
    this.#ingress.setListening(false)
  }

  /** Reports whether a process without an agent has no reason to stay. */
  get isOver(): boolean {
    const nowMs = this.#clock.steadyMs()
    if (nowMs >= Math.min(this.#endAtMs, (this.#retiredAtMs ?? Infinity) + retiredMsMax))
      return true
    return this.#isIdle && this.#sockets().length === 0
  }

  attach(end: ChannelEnd): void {
    this.link.attach(end)
    this.#reported = {}
    if (!this.#isHolding) this.#endAtMs = Infinity
    this.#ingress.forgetDrains()
    const sockets = this.#sockets()
    const retiredMs =
      this.#retiredAtMs === undefined
        ? undefined
        : Math.round(this.#clock.steadyMs() - this.#retiredAtMs)
    this.link.channel?.send(
      {
        type: 'hello',
        build: this.#build,
        ...defined({ retiredMs }),
        isHolding: this.#isHolding,
        isProven: this.#isProven,
        sockets: sockets.map(({ name }) => name),
        tunnels: this.#tunnels.facts(),
      },
      sockets.map(({ fd }) => fd),
    )
  }

  get #isIdle(): boolean {
    return this.#ingress.isIdle() && this.#names.isIdle
  }

  /** A retired process may have sockets that are about to close, and that must not be passed on. */
  #sockets(): readonly NamedSocket[] {
    return this.#retiredAtMs === undefined ? keptSockets() : unclaimedSockets()
  }

  #execute(order: Order, fds: readonly number[]): void {
    switch (order.type) {
      case 'tunnel':
        this.#tunnels.adopt(order, present(fds[0], 'the socket of a tunnel'))
        return this.#mesh.noteTunnel(order.tunnel.ends.nodeId)
      case 'no-tunnel':
        return this.#mesh.noteNoTunnel(order.nodeId, order.isRefused)
      case 'end-tunnel':
        return this.#tunnels.end(order.tunnelId, order)
      case 'outside':
        return this.#outside.receive(order)
      default:
        void this.#answer(order, fds)
    }
  }

  async #answer(
    question: Question & { readonly id?: number },
    fds: readonly number[],
  ): Promise<void> {
    const { channel } = this.link
    const { id, type } = question
    if (type === 'tables') this.#apply(question, fds)
    else for (const fd of fds) closeFd(fd)
    // The process's clock has no steps (run-traffic.ts).
    const nowMs = this.#clock.nowMs()
    if (type === 'drain')
      await this.#ingress.drain(question.taskId, nowMs + (question.withinMs ?? Infinity))
    if (type === 'leave') await this.#leave(question.fate)
    if (id === undefined || channel !== this.link.channel) return
    const statistics = type === 'statistics' ? this.#statistics() : undefined
    const news = type === 'drain' ? {} : this.#news()
    channel?.send({ type: 'reply', id, isIdle: this.#isIdle, ...news, ...defined({ statistics }) })
  }

  #news(): Pick<Reply, 'ports' | 'sockets' | 'failures'> {
    const before = this.#reported
    const ports = this.#ingress.status('local')
    const sockets = this.#sockets().map(({ name, fd }) => ({ name, fd, inode: fstatSync(fd).ino }))
    const failures = this.#ingress.failures()
    this.#reported = { ports, sockets, failures }
    return {
      ...(equal(failures, before.failures) ? {} : { failures }),
      ...(equal(ports, before.ports) ? {} : { ports }),
      ...(equal(sockets, before.sockets) ? {} : { sockets }),
    }
  }

  #statistics(): NonNullable<Reply['statistics']> {
    return {
      ports: this.#ingress.status(),
      hosts: this.#ingress.hostStats(),
      overflows: this.#ingress.overflows(),
      cpuMs: Math.round(processCpuMs()),
      residentBytes: process.memoryUsage.rss(),
    }
  }

  #apply(
    { change, isListening, isProven, inherited, hasBacklog }: TablesOrder,
    fds: readonly number[],
  ): void {
    const left = [...fds]
    inheritSockets(
      inherited.map((name) => ({ name, fd: present(left.shift(), 'an inherited socket') })),
    )
    const borrowed = [...left]
    const set = change.dnsServers.set.map(
      ([key, row]) => [key, { ...row, fds: left.splice(0, row.fds.length) }] as const,
    )
    const before = this.#tables
    const tables = applyChange(before, { ...change, dnsServers: { ...change.dnsServers, set } })
    const { ports, sites, upstreams, accountThumbprint, returnPaths } = tables
    this.#tables = tables
    this.#isProven ||= isProven
    this.link.setReady(true)
    if (!isListening) this.#retire()
    if (returnPaths !== before.returnPaths) this.#ingress.setReturnPaths(returnPaths)
    if (
      sites !== before.sites ||
      upstreams !== before.upstreams ||
      accountThumbprint !== before.accountThumbprint
    ) {
      this.#ingress.setHosts({
        sites: [...sites.values()],
        upstreams: [...upstreams.values()],
        ...defined({ accountThumbprint }),
      })
    }
    if (ports !== before.ports) this.#ingress.setTable([...ports.values()])
    if (isListening) {
      this.#retiredAtMs = undefined
      this.#ingress.setListening(true, hasBacklog)
      this.#names.setTable(tables.dns)
    }
    for (const fd of borrowed) closeFd(fd)
    closeUnclaimedSockets()
  }

  /** The successor gets new tunnels before its first client needs one. */
  #retire(): void {
    if (this.#retiredAtMs === undefined) {
      const nodeIds = new Set(this.#tunnels.facts().map(({ ends }) => ends.nodeId))
      for (const nodeId of nodeIds) this.link.channel?.send({ type: 'want', nodeId })
    }
    this.#stopListening()
    this.#tunnels.retire()
  }

  #stopListening(): void {
    this.#retiredAtMs ??= this.#clock.steadyMs()
    this.#ingress.setListening(false)
    this.#names.setTable(emptyDnsTable)
  }

  async #leave(fate: Fate): Promise<void> {
    if (fate === 'hold' && this.#retiredAtMs === undefined) preserveSockets()
    if (fate !== 'keep') this.#stopListening()
    if (fate === 'pause' || fate === 'hold')
      this.#endAtMs = this.#clock.steadyMs() + waitMsMax[fate]
    if (fate === 'hold') {
      this.#isHolding = true
      await this.#finish((elapsedMs) => this.#ingress.finish(elapsedMs) && this.#names.isIdle)
    }
    if (fate === 'hold' || fate === 'end') {
      await this.#ingress.close()
      this.#tunnels.close()
      this.#names.close()
    }
    this.link.setReady(false)
    if (fate === 'keep') await this.#finish(() => (this.link.channel?.streamCount ?? 0) === 0)
  }

  /** The pause after the last check lets the last responses reach other nodes. */
  async #finish(isDone: (elapsedMs: number) => boolean): Promise<void> {
    const beganMs = this.#clock.steadyMs()
    for (let isOver = false; !isOver; ) {
      const elapsedMs = this.#clock.steadyMs() - beganMs
      isOver = isDone(elapsedMs) || elapsedMs >= finishMsMax
      await this.#clock.sleep(finishCheckMs)
    }
  }
}
