// Simulates the agents of a cluster during an upgrade, on top of real manager state machines. Each
// agent follows its orders like agent/upgrade/follower.ts. A restart of a manager's agent also
// restarts its state machine. After every step, the fleet checks the safety properties.

import assert from 'node:assert/strict'
import { defined } from '../../../core/base/defined.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { AgentFile } from '../../../core/object/agent-file.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import {
  type AttemptReport,
  type UpgradeChange,
  type UpgradeOrder,
  type UpgradeStart,
  withdrawnReason,
} from '../../../core/object/upgrade.ts'
import type { Restored } from '../../../core/raft/types.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { type UpgradeProgress, upgradeProgress } from '../../../core/status/upgrade-progress.ts'
import type { View } from '../../../core/store/view.ts'
import { SeveralManagers } from '../machine/support/several-managers.ts'

const stepMs = 100
const startMs = 1_000
const alarmMs = { first: 25_000, session: 120_000 }

/** The commit says how the file behaves: `crashes` immediately, `hangs` in a session, or works. */
export function fileOf(version: string, more: Partial<AgentFile> = {}): AgentFile {
  const file = { version, commit: 'works', commitSeconds: 1, platform: 'amd64', ...more }
  return { sha256: Object.values(file).join(' '), sizeBytes: 1e8, stateLevel: 4, ...file }
}

export function workerNames(count: number): readonly string[] {
  return Array.from({ length: count }, (_, at) => `w${String(at).padStart(2, '0')}`)
}

export class Agent {
  installed: AgentFile
  old: AgentFile | undefined
  /** The file that is on trial. */
  trial: { readonly file: AgentFile; alarmAtMs: number; heldMs: number } | undefined
  attempt: AttemptReport | undefined
  order: UpgradeOrder | undefined
  obstacle: string | undefined
  /** The reason why this agent's transfers fail. */
  transferFault: string | undefined
  /** Replaces the agent's reports, as a compromised worker could. */
  lie: ((order: UpgradeOrder | undefined) => AttemptReport | undefined) | undefined
  /** The text of an error that the agent reports until its next trial. */
  error: string | undefined
  runtime: NodeDescription['runtime'] = 'embedded'
  /** The floating address that the node can hold. Like a starting agent, one on trial omits it. */
  address: string | undefined
  /** The time that the node's downloads still need. */
  downloadMs = 0
  isReleased = false
  isCut = false
  /** The time at which the process starts. It is undefined while the process runs. */
  startAtMs: number | undefined
  /** Identifies the leader and the description of the open session. */
  session: string | undefined
  stored: Restored | undefined
  restarts = 0
  readonly name: string
  readonly id: NodeId

  constructor(name: string, installed: AgentFile) {
    this.name = name
    this.id = asId<NodeId>(name)
    this.installed = installed
  }

  get isManager(): boolean {
    return this.name.startsWith('m')
  }

  describe(): NodeDescription {
    const { version, commit, platform, commitSeconds, stateLevel } =
      this.trial?.file ?? this.installed
    const attempt = this.lie === undefined ? this.attempt : this.lie(this.order)
    const executable = { platform, commitSeconds, restartMsMax: 90_000, ...defined({ attempt }) }
    return {
      hostname: this.name,
      platform: { architecture: 'x86_64', os: 'linux' },
      resources: { nanoCpus: 1e9, memoryBytes: 1 << 30, generic: [] },
      engine: { version: '1', labels: {}, plugins: [] },
      runtime: this.runtime,
      ...(this.address &&
        !this.trial && { floating: [{ address: this.address, state: 'standby' }] }),
      agentVersion: version,
      agentCommit: commit,
      ...(this.error && { findings: [{ level: 'fault', text: this.error, remedy: '' }] }),
      ...(this.isReleased ? { stateLevel: 3 } : { stateLevel, executable }),
    }
  }
}

export class Fleet {
  readonly managers: SeveralManagers
  readonly agents: Agent[] = []
  /** The names of the nodes in the order in which their trials began. */
  readonly trials: string[] = []
  /** The nodes that a leader has marked as down. */
  readonly lost = new Set<string>()
  /** The nodes that have led while they were on trial. */
  readonly tested = new Set<string>()
  /** Checks further properties of the reachable nodes that are on trial after each step. */
  check: (onTrial: readonly Agent[]) => void = () => {}
  #view: View

  /** A name that starts with "m" is a manager's. */
  constructor(names: readonly string[], prepare: (agent: Agent) => void = () => {}) {
    this.managers = new SeveralManagers(names.filter((name) => name.startsWith('m')))
    this.#view = this.managers.leader().machine.view
    this.managers.onSessionEnded = (id) => {
      this.agent(id).session = undefined
    }
    this.managers.onAssign = ({ nodeId, assignments: { isComplete, upgrade } }) => {
      const agent = this.agent(nodeId)
      if (agent.isCut) agent.session = undefined
      const isHeard = agent.session !== undefined && (isComplete || upgrade !== undefined)
      if (isHeard) agent.order = upgrade?.order
    }
    for (const name of names) this.join(name, prepare)
    this.run(2_000)
    this.lost.clear()
  }

  /** The committed state of the last leader. */
  get view(): View {
    return this.#view
  }

  get progress(): UpgradeProgress {
    return upgradeProgress(this.view)
  }

  states(): Record<string, string> {
    return Object.fromEntries(this.progress.Nodes.map(({ Hostname, State }) => [Hostname, State]))
  }

  versions(): string {
    return this.agents.map(({ name, installed }) => `${name}=${installed.version}`).join(' ')
  }

  agent(name: string): Agent {
    return this.agents.find((agent) => agent.name === name) ?? assert.fail(`no agent ${name}`)
  }

  join(name: string, prepare: (agent: Agent) => void = () => {}): void {
    const agent = new Agent(name, fileOf('1.0.0'))
    prepare(agent)
    this.agents.push(agent)
    if (agent.isManager) return
    const node = { id: agent.id, keys: { worker: new Uint8Array(32) }, address: '10.0.0.2' }
    const command = { type: 'node.join', role: 'worker', availability: 'active', ...node } as const
    this.managers.submit(this.managers.leader().id, command)
  }

  /** Creates a global service whose tasks run on these nodes. */
  serve(name: string, hosts: readonly string[]): void {
    const others = this.agents.filter((agent) => !hosts.includes(agent.name))
    const Placement = { Constraints: others.map((agent) => `node.hostname!=${agent.name}`) }
    const TaskTemplate = { ContainerSpec: { Image: 'web' }, Placement }
    const spec = parseServiceSpec({ Name: name, Mode: { Global: {} }, TaskTemplate })
    const leader = this.managers.leader().id
    this.managers.post(leader, { type: 'service.create', spec })
    this.run(1_000)
    const tasks = this.view.all('task').filter(({ serviceName }) => serviceName === name)
    assert.equal(tasks.length, hosts.length)
    for (const { id, nodeId = assert.fail('the task has no node') } of tasks) {
      this.managers.tell(leader, (nowMs) => {
        const status = { state: 'running', atMs: nowMs, message: 'started' } as const
        return { type: 'reported', nowMs, nodeId, reports: [{ id, status }] }
      })
    }
    this.run(1_000)
  }

  leader(): string | undefined {
    const running = this.agents.filter((agent) => agent.isManager && agent.stored === undefined)
    const machines = running.map(({ name }) => this.managers.manager(name))
    return machines.find(({ machine, isCut }) => machine.isReady && !isCut)?.id
  }

  /** Submits a change, and repeats it while there is no leader. Throws if it is rejected. */
  change(change: UpgradeChange): void {
    for (;;) {
      this.until(() => this.leader() !== undefined)
      const leader = this.managers.manager(this.leader() ?? '')
      const requestId = this.managers.post(leader.id, { type: 'upgrade.change', change })
      this.run(stepMs)
      const answer = leader.answers.get(requestId)
      if (!(answer instanceof Error)) return
      if (answer.code !== 'no-leader') throw answer
    }
  }

  start(files: readonly AgentFile[], more: Partial<UpgradeStart> = {}): void {
    this.change({ type: 'start', files, monitorMs: 2_000, isDowngradeAllowed: false, ...more })
  }

  /** Runs until the upgrade is no longer running, and returns its state. */
  finish(): UpgradeProgress['State'] {
    let quietSinceMs = this.managers.nowMs
    this.until(() => {
      if (this.progress.State === 'running') quietSinceMs = this.managers.nowMs
      return this.managers.nowMs - quietSinceMs > 5_000
    })
    return this.progress.State
  }

  until(isDone: () => boolean, msMax = 1_000_000): void {
    for (let ms = 0; !isDone(); ms += stepMs) {
      assert.ok(ms < msMax, `the wait did not end: ${JSON.stringify(this.progress)}`)
      this.run(stepMs)
    }
  }

  run(ms: number): void {
    for (let at = 0; at < ms; at += stepMs) {
      this.managers.advance(stepMs)
      for (const agent of this.agents) this.#step(agent)
      const leader = this.leader()
      if (leader !== undefined) this.#view = this.managers.manager(leader).machine.view
      for (const { id, status } of this.view.all('node')) {
        if (status.state === 'down') this.lost.add(id)
      }
      const onTrial = this.agents.filter((agent) => agent.trial && agent.session && !agent.isCut)
      const isAllowed = onTrial.length <= 1 || !onTrial.some(({ isManager }) => isManager)
      assert.ok(isAllowed, 'a manager is on trial together with another node')
      this.check(onTrial)
      assert.ok(this.agents.every(({ installed }) => installed.commit === 'works'))
    }
  }

  cut(name: string, isCut: boolean): void {
    const agent = this.agent(name)
    agent.isCut = isCut
    if (agent.isManager && agent.stored === undefined) this.managers.manager(name).isCut = isCut
  }

  /** Ends the process without notice. The installed file starts after `ms`. */
  crash(name: string, ms = startMs, reason = 'the new agent ended'): void {
    const agent = this.agent(name)
    if (agent.trial !== undefined && agent.attempt !== undefined) {
      agent.attempt = { ...agent.attempt, state: 'failed', reason }
    } else if (agent.attempt?.state === 'ready') agent.attempt = undefined
    agent.trial = undefined
    this.#stop(agent, ms)
  }

  #stop(agent: Agent, ms: number): void {
    Object.assign(agent, { session: undefined, order: undefined })
    agent.startAtMs = this.managers.nowMs + ms
    agent.restarts++
    if (!agent.isManager || agent.stored !== undefined) return
    agent.stored = this.managers.stored(agent.name)
    this.managers.remove(agent.name)
  }

  #step(agent: Agent): void {
    const { nowMs } = this.managers
    if (agent.trial !== undefined && nowMs >= agent.trial.alarmAtMs) this.crash(agent.name)
    if (nowMs < (agent.startAtMs ?? 0)) return
    if (agent.trial?.file.commit === 'crashes') return this.crash(agent.name)
    if (agent.stored !== undefined) this.managers.add(agent.name, { restored: agent.stored })
    Object.assign(agent, { stored: undefined, startAtMs: undefined })
    this.cut(agent.name, agent.isCut)
    const leader = this.leader()
    if (leader === undefined || agent.isCut) {
      agent.session = undefined
      if (agent.attempt?.state === 'failed' && agent.isCut) {
        agent.attempt = { ...agent.attempt, state: 'interrupted' }
      }
      return
    }
    this.#holdSession(agent, leader)
    if (agent.trial === undefined) this.#follow(agent, leader)
    else this.#monitor(agent, leader)
  }

  #holdSession(agent: Agent, leader: string): void {
    const description = agent.describe()
    const { raft } = this.managers.manager(leader).machine
    const session = JSON.stringify([leader, raft.term, description])
    const nodeId = agent.id
    if (agent.session === session) {
      return this.managers.tell(leader, (nowMs) => ({ type: 'heard', nowMs, nodeId }))
    }
    agent.session = session
    this.managers.tell(leader, (nowMs) => ({
      type: 'sessionOpened',
      nowMs,
      nodeId,
      incarnation: `${agent.restarts}`,
      isLocal: leader === agent.name,
      description,
      address: '10.0.0.2',
      reports: [],
    }))
  }

  #follow(agent: Agent, leader: string): void {
    const { order, attempt, installed, obstacle, transferFault } = agent
    if (order === undefined || agent.lie !== undefined) return
    agent.downloadMs -= stepMs
    if (agent.downloadMs > 0) return
    const report = { id: order.id, receivedBytes: order.isRollback ? 0 : 1_500_000 }
    if (attempt?.id !== order.id) {
      const reason = obstacle ?? transferFault
      const failure = obstacle === undefined ? 'failed' : 'unable'
      if (installed.sha256 === order.file.sha256) agent.attempt = { ...report, state: 'done' }
      else if (reason !== undefined) agent.attempt = { ...report, state: failure, reason }
      else agent.attempt = { ...report, state: 'ready', installed }
    } else if (attempt.state === 'ready' && order.step === 'restart') {
      assert.ok(!order.isRollback || agent.old?.sha256 === order.file.sha256)
      const closed = { nodeId: agent.id, isLeaving: true, isRestart: true }
      this.managers.tell(leader, (nowMs) => ({ type: 'sessionClosed', nowMs, ...closed }))
      const alarmAtMs = this.managers.nowMs + alarmMs.first
      agent.trial = { file: order.file, alarmAtMs, heldMs: -1 }
      agent.attempt = { ...report, state: 'trial' }
      agent.error = undefined
      this.trials.push(agent.name)
      this.#stop(agent, startMs)
    }
  }

  #monitor(agent: Agent, leader: string): void {
    const { trial, order, attempt } = agent
    if (trial === undefined || attempt === undefined || agent.session === undefined) return
    if (trial.heldMs < 0)
      Object.assign(trial, { heldMs: 0, alarmAtMs: this.managers.nowMs + alarmMs.session })
    if (leader === agent.name) this.tested.add(agent.name)
    if (order?.id !== attempt.id) return this.crash(agent.name, startMs, withdrawnReason)
    if (order.step !== 'hold') return
    if (trial.file.commit === 'hangs') return this.#stop(agent, alarmMs.session)
    trial.heldMs += stepMs
    if (trial.heldMs < order.monitorMs) return
    Object.assign(agent, { old: agent.installed, installed: trial.file, trial: undefined })
    agent.attempt = { ...attempt, state: 'done' }
  }
}
