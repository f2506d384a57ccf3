// Plays the steps of a plan on the real state machines, and records what the containers do.

import { present } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { type Container, SmallCluster } from '../../core/machine/support/small-cluster.ts'
import { type Options, Site } from '../../core/stack/support/site.ts'
import type { Evidence, Run, Version } from './evidence.ts'
import { convertRelease } from './files.ts'
import { type Action, type Part, type Plan, pilotNode, type Release } from './plan.ts'

const timeoutMs = 600_000

type OwnRun = Run & { readonly container: Container }

export class World extends Site implements Evidence {
  readonly plan: Plan
  readonly nodes: string[] = []
  readonly runs: OwnRun[] = []
  live: OwnRun[] = []
  files = new Map<string, Version>()
  /** All versions, by their images. */
  readonly versions = new Map<string, Version>()
  /** The repairs that are still to come, by node. */
  readonly repairs = new Map<string, { readonly atMs: number; readonly run: () => void }>()
  /** Called after each second. */
  onTick = (): void => {}
  readonly #replicas = new Map<string, number>()
  readonly #pulledAtMs = new Map<string, number>()
  /** The database to which each fragile container is connected. */
  readonly #peers = new Map<Container, Run | undefined>()
  readonly #trace: ((line: string) => void) | undefined
  #number = 1
  #returnSinceMs = 0
  #flags: Options = {}
  #earlier: World['files'] | undefined
  #restore: (() => void) | undefined
  /** The nodes that the manager's backup has. */
  #savedNodes: readonly string[] = []

  constructor(plan: Plan, trace?: (line: string) => void) {
    super(new SmallCluster({ otherManagers: plan.isFleet ? [] : ['n2', 'n3'] }))
    const { cluster } = this
    this.plan = plan
    this.#trace = trace
    cluster.plugins = reportedFeatures('docker')
    cluster.restart('n1', { isReboot: false })
    cluster.imageOn = (node, task) => this.#behaviourOf(node, this.#versionOf(task))
    cluster.pullMsOf = (node, task) => this.#pullMs(node, this.#versionOf(task))
    cluster.isDiskFull = (node, task) => this.#oddityOf(node, this.#versionOf(task)) === 'full'
    cluster.onProgram = (node, container) => this.#record(node, container)
    while (!cluster.hasLeader) this.run(1)
    for (const node of [...plan.nodes, ...Object.keys(plan.odd)].sort()) this.#join(node)
    for (const part of plan.parts) {
      this.#addVersion({ part, flaw: undefined, demands: [], memoryGiB: part.memoryGiB ?? 0 })
      if (part.replicas !== undefined) this.#replicas.set(part.key, part.replicas)
    }
    this.run(2).#deployFiles()
  }

  get nowMs(): number {
    return this.cluster.nowMs
  }

  get returnSinceMs(): number {
    // A manager that has just started has an empty view.
    if (!this.cluster.hasLeader) return this.#returnSinceMs
    const { intent, sinceMs } = this.history.rollout
    this.#returnSinceMs = intent === 'return' ? sinceMs : 0
    return this.#returnSinceMs
  }

  note(text: string): void {
    this.#trace?.(`${((this.nowMs - 1e6) / 1000).toFixed(1).padStart(7)} ${text}`)
  }

  /** Makes the backup to which the step `restore` returns. */
  backUp(): void {
    if (!this.plan.steps.some((step) => step.do === 'restore')) return
    this.#restore = this.cluster.backUpState()
    this.#savedNodes = [...this.nodes]
  }

  isPaused(node: string): boolean {
    return this.cluster.view.get('node', node)?.spec.availability === 'pause'
  }

  isOn(node: string): boolean {
    return this.nodes.includes(node) && !this.cluster.worker(node).isCut
  }

  serving(key: string, node?: string): readonly OwnRun[] {
    return this.live.filter(
      ({ version, container: { state, health = 'healthy' }, node: own }) =>
        version.part.key === key &&
        (node ?? own) === own &&
        state === 'running' &&
        health === 'healthy',
    )
  }

  memoryGiBOf(node: string): number {
    const { parts, odd, isTight } = this.plan
    const first = parts.reduce((sum, { memoryGiB = 0 }) => sum + memoryGiB, 0)
    return isTight || odd[node] === 'small' ? first + 0.5 : 32
  }

  override run(seconds: number): this {
    for (let left = seconds; left > 0; left--) {
      this.cluster.advance(1_000)
      for (const [node, { atMs, run }] of this.repairs) {
        if (atMs > this.nowMs || !this.#attempt(run)) continue
        this.note(`${node} is back`)
        this.repairs.delete(node)
      }
      this.live = this.live.filter(({ container }) => container.state === 'running')
      for (const each of this.live.filter((run) => this.#isDying(run))) this.#kill(each)
      this.onTick()
    }
    return this
  }

  /** Returns false if Skep has refused the action, or if the action does not apply. */
  act(action: Action): boolean {
    if ('node' in action && action.do !== 'crash' && !this.#isUndisturbed(action.node)) return false
    if ('key' in action && !this.files.has(action.key)) return false
    return this.#attempt(() => this.#act(action))
  }

  #attempt(run: () => unknown): boolean {
    try {
      return run() !== false
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.note(`refused: ${error.message}`)
      return false
    }
  }

  /** Like an operator, the story waits for a leader before it runs a command. */
  #awaitLeader(): void {
    while (!this.cluster.hasQuorum) this.run(1)
  }

  #isUndisturbed(node: string): boolean {
    return this.isOn(node) && !this.repairs.has(node)
  }

  /** Reports whether a release may drive a replica off an odd node while its host port is taken on all others but one. */
  #needsEachUsualNode(): boolean {
    const { parts, steps, nodes } = this.plan
    const mayGrow = steps.some((step) => step.do === 'scale' || 'grown' in step)
    return (
      steps.some((step) => 'demand' in step) &&
      parts.some(
        ({ hasHostPort, replicas }) =>
          hasHostPort && replicas !== undefined && (mayGrow || replicas === nodes.length),
      )
    )
  }

  #later(node: string, forS: number, run: () => unknown): void {
    this.repairs.set(node, { atMs: this.nowMs + forS * 1_000, run })
  }

  #act(action: Action): unknown {
    const { cluster } = this
    if (!/^(crash|past|cut|off|blackout)$/.test(action.do)) this.#awaitLeader()
    switch (action.do) {
      case 'release':
        return this.#release(action)
      case 'repeat':
        return this.#deployFiles()
      case 'revert':
        if (this.#earlier === undefined) return false
        this.files = new Map(this.#earlier)
        return this.#deployFiles()
      case 'promote':
        this.promote({ isGuarded: true, timeoutMs })
        this.#flags = { isGuarded: true, timeoutMs }
        return true
      case 'rollback':
        return this.rollBack()
      case 'scale':
        return this.#scale(action.key, action.replicas)
      case 'crash': {
        const old = this.serving(action.key).filter(({ atMs }) => atMs < this.nowMs - 120_000)
        const run = old.find(({ node }) => node === action.node) ?? old[0]
        return run !== undefined && this.#kill(run)
      }
      case 'past':
        for (let left = action.count; left > 0; left--) {
          this.run(150)
          for (const run of this.serving(action.key)) this.#kill(run)
        }
        return this.run(3_600)
      case 'restore':
        // A node that has joined since would have to be admitted again, and a repair needs its own command.
        if (this.repairs.size > 0 || this.nodes.join() !== this.#savedNodes.join()) return false
        return this.#restore?.() ?? this.#restore !== undefined
      case 'leader':
        return cluster.changeLeader()
      case 'agents':
        for (const node of this.nodes.filter((each) => this.#isUndisturbed(each))) {
          cluster.stopAgent(node)
          this.run(2).cluster.worker(node).isCut = false
          cluster.restart(node, { isReboot: false })
        }
        return this.plan.isFleet && cluster.changeLeader()
      case 'join':
        return this.#join(`j${this.runs.length}-${this.nodes.length}`)
      case 'cut':
        cluster.cut(action.node)
        return this.#later(action.node, action.forS, () => cluster.repair(action.node))
      case 'off':
        return this.#later(action.node, action.forS, cluster.switchOff(action.node))
      case 'drain':
      case 'pause':
        // By rule 2, a release fails if only a drained node could take a replica.
        if (action.do === 'drain' && this.#needsEachUsualNode()) return false
        this.#setNode(action.node, { availability: action.do })
        return this.#later(
          action.node,
          action.forS,
          () => cluster.hasQuorum && this.#setNode(action.node, { availability: 'active' }),
        )
      case 'blackout':
        // A faulty box fails a release if all others stay absent, so it must lose its power with them.
        if ([...this.repairs.keys()].some((node) => this.plan.odd[node] === 'faulty')) return false
        for (const [at, node] of this.nodes.filter((each) => this.#isUndisturbed(each)).entries())
          this.#later(node, action.forS + 2 * at, cluster.switchOff(node))
        return true
      case 'replace':
        return this.#replace(action.node)
      case 'calm':
        return false
    }
  }

  #release({ keys, flaw, demand, isShifting, grown, isGuarded, isPilot, isUrgent }: Release): void {
    this.#number++
    this.#earlier = new Map(this.files)
    const [from, to] = keys.map((key) => this.files.get(key))
    const shift = isShifting && from?.memoryGiB && to ? [-1, 1] : []
    for (const [key, old] of this.#earlier) {
      if (!keys.includes(key) && old.flaw === undefined) continue
      const isFirst = key === keys[0]
      const memoryGiB = old.memoryGiB + (shift[keys.indexOf(key)] ?? 0)
      this.#addVersion({
        part: old.part,
        flaw: isFirst ? flaw : undefined,
        demands: isFirst && demand ? [...old.demands, demand] : old.demands,
        memoryGiB: isFirst && demand === 'memory' ? 3 : memoryGiB,
      })
    }
    const replicas = this.#replicas.get(grown ?? '')
    // More replicas would lack a node for their host port.
    if (grown && replicas) this.#replicas.set(grown, Math.min(3, replicas + 1))
    const only = isPilot || this.history.pilot ? { only: ['node.labels.ring==pilot'] } : {}
    this.#flags = { ...(isGuarded && { isGuarded, timeoutMs }), ...only }
    this.#deployFiles(isUrgent)
  }

  #addVersion(fields: Pick<Version, 'part' | 'flaw' | 'demands' | 'memoryGiB'>): void {
    const { key, needs }: Part = fields.part
    const schema = needs['migrate'] ? (this.files.get('migrate')?.number ?? 0) : 0
    const version = { ...fields, image: `${key}:${this.#number}`, number: this.#number, schema }
    this.files.set(key, version)
    this.versions.set(version.image, version)
  }

  #deployFiles(isUrgent = false): void {
    const { services, networks } = convertRelease(
      this.plan,
      [...this.files.values()],
      this.#replicas,
    )
    this.deploy(services, { ...this.#flags, networks, isUrgent })
  }

  #scale(key: string, replicas: number): unknown {
    const { id, version, spec: old } = this.service(key)
    if (old.mode.type !== 'replicated') return false
    const spec = { ...old, mode: { ...old.mode, replicas } }
    return this.cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
  }

  #replace(node: string): unknown {
    const pair = { oldId: asId<NodeId>(node), newId: asId<NodeId>(`${node}2`) }
    this.cluster.switchOff(node)
    this.nodes.splice(this.nodes.indexOf(node), 1)
    this.run(40).#join(pair.newId, {})
    this.run(2).cluster.submit({ type: 'node.replace', ...pair, isForced: true })
    return this.run(5).cluster.submit({ type: 'node.replace-finish', ...pair })
  }

  #join(
    node: string,
    own: object = { site: node, ...(node === pilotNode && { ring: 'pilot' }) },
  ): void {
    const oddity = this.plan.odd[node]
    const platform = { architecture: oddity === 'arm' ? 'aarch64' : 'x86_64', os: 'linux' }
    const resources = { nanoCpus: 4e9, memoryBytes: this.memoryGiBOf(node) * 2 ** 30, generic: [] }
    this.cluster.startWorker(node, { reported: { platform, resources } })
    this.nodes.push(node)
    const window = ['0-14,30-44 * * * *', '15-29,45-59 * * * *'][this.plan.windows?.[node] ?? 2]
    const labels = { ...(oddity !== 'unlabelled' && own), ...(window && { 'skep.window': window }) }
    this.#setNode(node, { labels })
  }

  #setNode(node: string, change: object): void {
    this.cluster.advance(50)
    const { id, version, spec } = present(this.cluster.view.get('node', node), node)
    this.cluster.submit({ type: 'node.update', id, version, spec: { ...spec, ...change } })
  }

  #versionOf({ spec }: Container['task']): Version {
    return present(this.versions.get(spec.container.image), spec.container.image)
  }

  #oddityOf(node: string, { number }: Version): string | undefined {
    return number === 1 ? undefined : this.plan.odd[node]
  }

  #record(node: string, container: Container): void {
    const { task, state, exitCode } = container
    const version = this.#versionOf(task)
    if (version.part.kind !== 'cron')
      this.note(
        `  ${node} ${version.image} ${state === 'running' ? 'starts' : `exits with ${exitCode}`}`,
      )
    if (state !== 'running') return
    const run = { node, slot: task.slot, version, atMs: this.nowMs, container }
    this.runs.push(run)
    this.live.push(run)
  }

  /** Returns an image of SmallCluster that behaves as the version does. */
  #behaviourOf(node: string, version: Version): string {
    const { kind, healthyAfterS } = version.part
    const isFaulty = this.#oddityOf(node, version) === 'faulty' && version.flaw !== 'missing'
    const flaw = isFaulty ? 'crash' : version.flaw
    if (flaw === 'missing') return 'broken'
    if (flaw === 'crash') return healthyAfterS ? 'doomed:900' : 'crash:900'
    if (flaw === 'sick') return 'sick:20000'
    if (kind === 'nightly') return version.number % 2 === 0 ? 'done:2000' : 'done:35000'
    if (kind !== 'server' && flaw !== 'hang') return 'done:3000'
    return healthyAfterS ? `well:${healthyAfterS * 1_000}` : 'good'
  }

  /** A download that was canceled continues where it has stopped. */
  #pullMs(node: string, version: Version): number {
    const oddity = version.flaw === 'missing' ? undefined : this.#oddityOf(node, version)
    const isSlow =
      oddity === 'slow' || (this.plan.isMetered && version.number > 1 && version.flaw !== 'missing')
    const takesMs = oddity === 'hung' ? Infinity : isSlow ? 150_000 : 2_000
    const key = `${node} ${version.image}`
    const atMs = this.#pulledAtMs.get(key) ?? this.nowMs + takesMs
    this.#pulledAtMs.set(key, atMs)
    return Math.max(0, atMs - this.nowMs)
  }

  #isDying({ node, version: { part, flaw }, atMs, container }: OwnRun): boolean {
    const { isFragile, healthyAfterS = 0, needs } = part
    if (flaw === 'late' || flaw === 'brief')
      return this.nowMs - atMs > (healthyAfterS + (flaw === 'late' ? 12 : 2)) * 1_000
    if (!isFragile || needs['db'] === undefined) return false
    const all = this.serving('db')
    const isLocal = this.files.get('db')?.part.replicas === undefined && part.replicas === undefined
    if (!this.#peers.has(container))
      this.#peers.set(
        container,
        all.findLast((each) => !isLocal || each.node === node),
      )
    return this.#peers.get(container)?.container.state !== 'running'
  }

  #kill({ container, node }: OwnRun): void {
    this.cluster.kill(container.task.id, 1, node)
  }
}
