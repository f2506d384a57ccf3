// Implements ControlApi, the daemon's side of the HTTP API. `agent/api` handles routes and JSON,
// and calls this class for information about the node, the runtime and the kernel. `local-node.ts`
// tracks whether the machine is in a cluster.

import type { Duplex } from 'node:stream'
import { parseNodeAddress } from '../../core/base/address.ts'
import type { Bugs } from '../../core/base/bugs.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId, TaskId, VolumeGroupId } from '../../core/base/id.ts'
import { emptyOverlay, type OverlayState } from '../../core/dispatch/overlay.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import { nodeDomainOf } from '../../core/object/domains/node-domain.ts'
import type { Finding, MachineState } from '../../core/object/node.ts'
import type { Reconnect } from '../../core/spec/cluster-json.ts'
import type { Applied } from '../../core/store/change.ts'
import { outsideAddressesOf } from '../../core/store/outside-addresses.ts'
import type { View } from '../../core/store/view.ts'
import { hasNftFor, linuxFeatures } from '../../net/linux/features.ts'
import { signSuccession } from '../../net/secure/certificate.ts'
import { makeSigningKeys } from '../../net/secure/crypto.ts'
import {
  clusterDigest,
  formatJoinToken,
  hashSecret,
  joinAddressesMax,
  joinPort,
  makeJoinSecret,
} from '../../net/secure/join-token.ts'
import { issuerOf, trustRootOf } from '../../net/secure/trust-root.ts'
import type {
  BackupAnswer,
  ControlApi,
  JoinCall,
  LocalState,
  LogFollower,
  OwnNode,
  RecoverCall,
  RestoreCall,
  TaskLogEntry,
  TrustRootFacts,
} from '../api/backend.ts'
import { formatHostPort, parseAdvertised, parseHostPort } from '../base/addresses.ts'
import type { Clock } from '../base/clock.ts'
import type { DaemonConfig } from '../base/config.ts'
import type { Metric } from '../base/metrics.ts'
import type { RecentLog } from '../base/recent-log.ts'
import { version } from '../base/version.ts'
import type { LogOptions } from '../containers/executor.ts'
import type { ConnectRequest, DisconnectRequest } from '../containers/standalone-endpoint.ts'
import { asWarning } from '../doctor/examine.ts'
import type { MachineWatch } from '../doctor/machine-watch.ts'
import { closedPorts } from '../firewall/other-firewalls.ts'
import { makeBackup } from '../node/backup.ts'
import { findUncovered } from '../node/own-addresses.ts'
import type { InitRequest, RecoveryPlan } from '../node/requests.ts'
import { swarmTexts } from '../node/swarm-texts.ts'
import type { Damages } from '../storage/damage.ts'
import { formatUnlockKey, makeUnlockKey, parseUnlockKey } from '../storage/keystore.ts'
import type { Traffic } from '../traffic/traffic.ts'
import type { Embedded } from './embedded.ts'
import { exposedPorts } from './firewall-watch.ts'
import type { LocalNode } from './local-node.ts'
import { nodeMetrics } from './metrics.ts'
import { releaseNetworkd } from './networkd.ts'
import { ownNode } from './own-node.ts'

/**
 * How long the list of missing kernel features is cached. Without the cache, every request from a
 * polling client would probe the kernel again.
 */
const lacksKeptMs = 60_000

export interface LocalControlApiOptions {
  readonly longestPauseMs: () => number
  readonly config: Pick<DaemonConfig, 'advertiseAddress' | 'stateDirectory'>
  readonly clock: Pick<Clock, 'nowMs' | 'steadyMs' | 'after'>
  readonly local: LocalNode
  readonly traffic: Traffic
  /** The built-in runtime, which is absent on a node with Docker. */
  readonly embedded?: Pick<Embedded, 'lacks' | 'rest'> | undefined
  readonly damages: Pick<Damages, 'texts' | 'refresh'>
  readonly machine: MachineWatch
  readonly engineFindings: () => readonly Finding[]
  readonly bugs: Bugs
  readonly recentLog: RecentLog
  readonly restart: () => Promise<void>
}

/** While a disk stalls, `agent status` shows the results of the last checks. */
const examineMsMax = 2_000

interface KernelLacks {
  readonly atMs: number
  /** The missing features without which the node has no overlay networks. */
  readonly ofOverlay: readonly string[]
  readonly ofNetworks: readonly string[]
  readonly ofContainers: readonly string[]
}

export class LocalControlApi implements ControlApi {
  readonly recentLog: RecentLog
  readonly bugs: Bugs
  readonly #options: LocalControlApiOptions
  readonly #local: LocalNode
  #lacks: KernelLacks | undefined

  constructor(options: LocalControlApiOptions) {
    this.bugs = options.bugs
    this.recentLog = options.recentLog
    this.#options = options
    this.#local = options.local
  }

  state(): LocalState {
    const { node, failure } = this.#local
    const runtime = this.#options.embedded === undefined ? 'docker' : 'embedded'
    const { stateDirectory } = this.#options.config
    const common = { agentVersion: version, runtime, stateDirectory } as const
    if (node === undefined) {
      return {
        ...common,
        ...(failure === undefined ? { state: 'inactive' } : { state: 'error', error: failure }),
        ...defined({ deferredJoin: this.#local.deferredJoin }),
        // The address is parsed only in this branch because parsing can be slow. Resolving an
        // interface name requires listing all network interfaces.
        nodeAddress: parseAdvertised(this.#options.config.advertiseAddress).host,
        isManager: false,
        remoteManagers: [],
      }
    }
    const { nodeId, clusterId, address } = node.identity
    const known = { ...common, nodeId, clusterId, nodeAddress: address }
    const found = node.identity.addressNotes?.managers?.found ?? []
    const remoteManagers = node.trust.managers().map(({ id, managerAddress = '' }) => ({
      nodeId: id,
      address: found.find((each) => each.id === id)?.address ?? managerAddress,
    }))
    if (node.isLocked) {
      const error = swarmTexts.isLocked
      return { ...known, state: 'locked', isManager: false, error, remoteManagers: [] }
    }
    if (node.trouble !== undefined) {
      return { ...known, state: 'error', isManager: false, error: node.trouble, remoteManagers }
    }
    return { ...known, state: 'active', isManager: node.isManager, remoteManagers }
  }

  async read(): Promise<View> {
    return this.#local.member().read()
  }

  stale(): ReturnType<ControlApi['stale']> {
    return this.#local.member().stale()
  }

  leaderTime(): ReturnType<ControlApi['leaderTime']> {
    return this.#local.member().leaderTime()
  }

  own(): OwnNode {
    return this.#ownWith(this.#options.machine.look())
  }

  async examineOwn(): Promise<OwnNode> {
    const { machine, damages, clock } = this.#options
    const { promise: late, resolve } = Promise.withResolvers<undefined>()
    const cancel = clock.after(examineMsMax, () => resolve(undefined))
    const examined = damages.refresh().then(() => machine.examine(this.#warnings()))
    const found = await Promise.race([examined, late]).finally(cancel)
    return this.#ownWith(found ?? machine.look())
  }

  #ownWith(found: MachineState): OwnNode {
    const { node } = this.#local
    return ownNode(this.state(), { ...node?.own(), found: node?.withFindings(found) ?? found })
  }

  async leaderReport(): ReturnType<ControlApi['leaderReport']> {
    return this.#local.member().status.leaderReport()
  }

  async verdict(): ReturnType<ControlApi['verdict']> {
    return this.#local.member().status.verdict()
  }

  async isNameTaken(name: string): Promise<boolean> {
    return this.#local.member().names.isTaken(name)
  }

  /** Returns the warnings of /info that the node description does not already contain. */
  #warnings(): readonly string[] {
    const { ofNetworks, ofContainers } = this.#cachedLacks()
    return [...this.damages(), ...ofNetworks, ...this.#closedPorts([]), ...ofContainers]
  }

  async submit(command: Parameters<ControlApi['submit']>[0]): ReturnType<ControlApi['submit']> {
    const node = this.#local.member()
    const answer = await node.submit(command)
    // Encrypt the keys before confirming that autolock is enabled, because the power could fail
    // right after the response.
    const { type } = command.type === 'authored' ? command.command : command
    if (type === 'cluster.update') await node.followLock()
    return answer
  }

  watch(listener: (applied: readonly Applied[]) => void): () => void {
    return this.#local.watch(listener)
  }

  async init(request: InitRequest): Promise<NodeId> {
    return this.#local.init(request)
  }

  async join(request: JoinCall): Promise<readonly string[]> {
    return this.#local.join(request)
  }

  async deferJoin(request: Parameters<ControlApi['deferJoin']>[0]): Promise<void> {
    await this.#local.deferJoin(request)
  }

  async recover(request: RecoverCall): Promise<RecoveryPlan> {
    return this.#local.recover(request)
  }

  async reconnect(request: Reconnect): ReturnType<ControlApi['reconnect']> {
    return this.#local.reconnect(request)
  }

  restart(): Promise<void> {
    return this.#options.restart()
  }

  async isConnected(): Promise<boolean> {
    const { node } = this.#local
    return node === undefined || node.isLocked || (await node.ready(0))
  }

  async restore(request: RestoreCall): Promise<NodeId> {
    return this.#local.restore(request)
  }

  async leave(request: { readonly force: boolean }): Promise<void> {
    await this.#local.leave(request)
    this.#options.embedded?.rest()
    releaseNetworkd({ isFinal: false })
  }

  async unlock(key: string): Promise<void> {
    await this.#local.unlock(key)
  }

  async backup(unlockKey: string): Promise<BackupAnswer> {
    const node = this.#local.member()
    // Validate the unlock key before the backup begins. The cluster records a backup as soon as it
    // begins, so a later failure would leave a record of a backup that was never made.
    const given = unlockKey === '' ? undefined : parseUnlockKey(unlockKey)
    const parts = await node.backup()
    const inUse = node.stale().view.cluster()?.unlockKey
    const key = given ?? inUse ?? makeUnlockKey()
    const isNew = given === undefined && inUse === undefined
    return { bytes: makeBackup(parts, key), ...(isNew ? { unlockKey: formatUnlockKey(key) } : {}) }
  }

  async stateBackups(): ReturnType<ControlApi['stateBackups']> {
    return await this.#local.member().jobs.stateBackups.load()
  }

  async previewSource(
    ...request: Parameters<ControlApi['previewSource']>
  ): ReturnType<ControlApi['previewSource']> {
    return (await this.#local.member().jobs.sources.load()).preview(...request)
  }

  async pollSource(stack: string): Promise<void> {
    await (await this.#local.member().jobs.sources.load()).poll(stack)
  }

  async unlockKey(): Promise<string> {
    const { unlockKey } = (await this.read()).cluster() ?? {}
    return unlockKey === undefined ? '' : formatUnlockKey(unlockKey)
  }

  makeUnlockKey(): Uint8Array {
    return makeUnlockKey()
  }

  async joinTokens(): Promise<{ readonly worker: string; readonly manager: string }> {
    const { worker = '', manager = '' } = this.stale().view.cluster()?.joinSecrets ?? {}
    return { worker: this.#formatToken(worker), manager: this.#formatToken(manager) }
  }

  makeNamedToken(prefix?: 'SKEPKEY'): ReturnType<ControlApi['makeNamedToken']> {
    const secret = makeJoinSecret()
    return { secretHash: hashSecret(secret), format: () => this.#formatToken(secret, prefix) }
  }

  #formatToken(secret: string, prefix?: 'SKEPKEY'): string {
    const { view } = this.stale()
    const cluster = view.cluster()
    if (cluster === undefined) throw new CodedError('not-in-swarm', swarmTexts.notPart)
    const digest = clusterDigest(cluster.key.publicKey)
    const addresses = [
      ...this.#local
        .member()
        .trust.managers()
        .map(({ managerAddress = '' }) => managerAddress),
      ...outsideAddressesOf(view).map(({ address }) => address),
    ].flatMap((text) => parseNodeAddress(text) ?? [])
    // The domain comes first, because a node remembers the address at which it has joined.
    const [domain, port = joinPort] = [nodeDomainOf(cluster.spec), addresses[0]?.port]
    if (domain !== undefined) addresses.unshift({ host: domain, port })
    const distinct = [...new Map(addresses.map((each) => [formatHostPort(each), each])).values()]
    return formatJoinToken(
      { digest, secret, addresses: distinct.slice(0, joinAddressesMax) },
      prefix,
    )
  }

  makeJoinSecret(): string {
    return makeJoinSecret()
  }

  async stackIdentity(stack: string): ReturnType<ControlApi['stackIdentity']> {
    const seed = (await this.read()).cluster()?.ageSeed
    return seed && (await import('../stack-source/age.ts')).identityOf(seed, stack)
  }

  async makeHostRoot(name: string): ReturnType<ControlApi['makeHostRoot']> {
    return (await import('../../net/secure/x509.ts')).makeRoot(name)
  }

  async readRoots(text: string, what: string): Promise<string> {
    return (await import('../../net/secure/x509-chain.ts')).readRoots(text, what)
  }

  trustRoot(cluster: Cluster): TrustRootFacts {
    return trustRootOf(cluster.key)
  }

  issuerKey(publicKey: Uint8Array): Uint8Array {
    return issuerOf(publicKey).publicKey
  }

  makeClusterKey(
    cluster: Cluster,
    { isSigned }: { readonly isSigned: boolean },
  ): ReturnType<ControlApi['makeClusterKey']> {
    const key = makeSigningKeys()
    if (!isSigned) return { key }
    const { signature } = signSuccession(cluster.key.privateKey, key.publicKey)
    return { key, signature }
  }

  peerHost(id: NodeId): string | undefined {
    return this.#local.node?.peerHost(id)
  }

  voting(): ReturnType<ControlApi['voting']> {
    return this.#local.node?.voting() ?? {}
  }

  managerStatus(id: NodeId): ReturnType<ControlApi['managerStatus']> {
    return this.#local.node?.managerStatus(id)
  }

  logs(
    tasks: readonly TaskId[],
    log: LogOptions,
    reader: LogFollower,
  ): AsyncIterable<readonly TaskLogEntry[]> {
    return this.#local.member().readLogs(tasks, { log, ...reader })
  }

  localTasks(): ReturnType<ControlApi['localTasks']> {
    return this.#local.node?.taskControl
  }

  localVolumes(): ReturnType<ControlApi['localVolumes']> {
    return this.#local.node?.volumes
  }

  async holdings(): ReturnType<ControlApi['holdings']> {
    return await this.#local.node?.storage.holdings()
  }

  async freeVolume(name: string, signal: AbortSignal): Promise<void> {
    await this.#local.node?.freeVolume(name, signal)
  }

  async giveUpVolumes(names: readonly string[]): Promise<void> {
    await this.#local.node?.giveUpVolumes(names)
  }

  async runBackupRequest(...request: Parameters<ControlApi['runBackupRequest']>): Promise<void> {
    await this.#local.member().storage.runBackupRequest(...request)
  }

  async settleData(...request: Parameters<ControlApi['settleData']>): Promise<void> {
    const { node } = this.#local
    if (node === undefined) throw new CodedError('unavailable', 'this node is not in a cluster')
    await node.storage.settleData(...request)
  }

  volumeProgress(id: VolumeGroupId, toNodeId: NodeId): ReturnType<ControlApi['volumeProgress']> {
    return this.#local.node?.storage.progress(id, toNodeId)
  }

  async openApi(nodeId: NodeId, signal: AbortSignal): Promise<Duplex> {
    return this.#local.member().openApi(nodeId, signal)
  }

  async openHost(...request: Parameters<ControlApi['openHost']>): Promise<Duplex> {
    return this.#local.member().openHost(...request)
  }

  async usage(): ReturnType<ControlApi['usage']> {
    return this.#local.member().usage.cluster()
  }

  agentFiles(): ReturnType<ControlApi['agentFiles']> {
    return this.#local.member().agentFiles
  }

  async checkPaths(paths: readonly string[]): ReturnType<ControlApi['checkPaths']> {
    return await this.#local.member().checkPaths(paths)
  }

  async portReports(
    serviceName: string,
    nodes: readonly NodeId[],
  ): ReturnType<ControlApi['portReports']> {
    return await this.#local.member().ports.gather(serviceName, nodes)
  }

  async attach(request: Parameters<ControlApi['attach']>[0]): ReturnType<ControlApi['attach']> {
    return this.#local.node?.standalone.attach(request)
  }

  async connectContainer(request: ConnectRequest): Promise<void> {
    await this.#local.member().standalone.connect(request)
  }

  async disconnectContainer(request: DisconnectRequest): Promise<void> {
    await this.#local.member().standalone.disconnect(request)
  }

  overlay(): OverlayState {
    return this.#local.node?.overlay ?? emptyOverlay
  }

  async metrics(): Promise<readonly Metric[]> {
    const { traffic, longestPauseMs } = this.#options
    const statistics = await traffic.statistics()
    const { ports = traffic.status(), hosts = [], overflows = [] } = statistics ?? {}
    return nodeMetrics({
      longestPauseMs: longestPauseMs(),
      ports: ports.filter(({ isOfHosts }) => isOfHosts !== true),
      hosts,
      overflows,
      ...defined({ traffic: statistics }),
    })
  }

  isServing(): boolean {
    return this.#options.traffic.isServing
  }

  kernelLacks(published = exposedPorts(this.#options.traffic.status())): readonly string[] {
    const { ofOverlay, ofNetworks, ofContainers } = this.#cachedLacks()
    // The warnings about blocked ports are not cached. A user who has just published a port or
    // opened it in the firewall expects current warnings.
    return [
      ...ofOverlay,
      ...ofNetworks,
      ...this.#options.machine.kernelFindings().map(asWarning),
      ...this.#options.engineFindings().map(asWarning),
      ...this.#uncovered(),
      ...this.#closedPorts(published),
      ...ofContainers,
    ]
  }

  #cachedLacks(): KernelLacks {
    const nowMs = this.nowMs()
    if (this.#lacks === undefined || nowMs - this.#lacks.atMs > lacksKeptMs) {
      const { missing, limited, hasBridges } = linuxFeatures()
      this.#lacks = {
        atMs: nowMs,
        ofOverlay: (hasBridges ? [] : missing).map(
          (why) => `No overlay networks on this node: ${why}`,
        ),
        ofNetworks: limited.map((what) => `Network: ${what}`),
        ofContainers: (this.#options.embedded?.lacks() ?? []).map((what) => `Containers: ${what}`),
      }
    }
    return this.#lacks
  }

  /** Returns a warning if the listener does not cover the advertised address. */
  #uncovered(): readonly string[] {
    const { node } = this.#local
    const findings = node === undefined ? [] : findUncovered(node.identity)
    return findings.map(({ text, remedy }) => `${text} ${remedy}`)
  }

  /**
   * Returns warnings about ports that the firewall blocks. It checks the manager's port and the
   * given ports.
   */
  #closedPorts(published: readonly number[]): readonly string[] {
    const { node } = this.#local
    if (node === undefined || !hasNftFor('tables')) return []
    const own = node.isManager ? [parseHostPort(node.identity.listenAddress).port] : []
    return closedPorts([...own, ...published])
  }

  damages(): readonly string[] {
    return this.#options.damages.texts()
  }

  untrustedNodes(): ReturnType<ControlApi['untrustedNodes']> {
    return this.#local.node?.untrustedNodes ?? []
  }

  usesWorkerKey(id: NodeId): boolean {
    return this.#local.node?.usesWorkerKey(id) === true
  }

  namesWithoutKey(): readonly string[] {
    return this.#local.node?.namesWithoutKey ?? []
  }

  nowMs(): number {
    return this.#options.clock.nowMs()
  }
}
