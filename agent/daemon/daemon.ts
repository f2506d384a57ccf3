// Starts all components of the agent in order, and stops them in reverse order.

import { dirname, join } from 'node:path'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { shutdownGraceSecondsMax } from '../../core/object/defaults.ts'
import { watchKernelChanges } from '../../net/linux/netlink/kernel-changes.ts'
import { isStale } from '../api/http/socket-file.ts'
import { createImageLookup } from '../api/proxy/distribution.ts'
import { type ApiServer, createApiServer } from '../api/server.ts'
import { scrapeCluster } from '../api/skep/metrics.ts'
import type { MetricsServer } from '../api/skep/metrics-server.ts'
import { ownProgram } from '../base/child.ts'
import type { Clock } from '../base/clock.ts'
import type { DaemonConfig } from '../base/config.ts'
import { ownCpuMs, startTrimming } from '../base/memory.ts'
import { findReadOnly } from '../base/read-only-disk.ts'
import type { RecentLog } from '../base/recent-log.ts'
import { longestDiskStallMs } from '../base/stalls.ts'
import { mkdirSync, statSync } from '../base/startup-files.ts'
import { version } from '../base/version.ts'
import { volumeMemoryFile } from '../containers/volume-memory.ts'
import { type BugReports, trackBugs } from '../doctor/bug-reports.ts'
import { type LoggedErrors, trackErrors } from '../doctor/logged-errors.ts'
import { createMachineWatch } from '../doctor/machine-watch.ts'
import { isMemoryShort, realKernel, watchMemory } from '../doctor/memory-watch.ts'
import { watchForPodman } from '../doctor/podman.ts'
import { findPublicMetrics } from '../doctor/public-metrics.ts'
import { eraseUnfinished, loadIdentity } from '../keys/identity.ts'
import type { NodeOptions } from '../node/node-options.ts'
import { loadDockerSettings } from '../outbound/docker-settings.ts'
import { reportCrash, reportUnitResult } from '../storage/crash-record.ts'
import { type Damages, isUnreadable } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { DurableFiles } from '../storage/durable-files.ts'
import { openStateDirectory, type StateDirectory } from '../storage/state-directory.ts'
import type { Fate } from '../traffic/messages.ts'
import { Traffic } from '../traffic/traffic.ts'
import type { Installation } from '../upgrade/contracts.ts'
import { LocalControlApi } from './control-api.ts'
import { watchFirewall } from './firewall-watch.ts'
import { loadKernelModules } from './kernel-modules.ts'
import { LocalNode } from './local-node.ts'
import { guardAgainstNetworkd } from './networkd.ts'
import { initKind, isUnit } from './own-service.ts'
import { watchPauses } from './pauses.ts'
import { startRepairLoop } from './repair-loop.ts'
import { chooseRuntime, type TaskRuntime } from './runtime-choice.ts'
import { unitResultPath } from './service-unit.ts'
import { createSocketMounts } from './socket-mounts.ts'

export interface Daemon {
  /**
   * Stops the daemon. It normally leaves containers running and announces a restart to the
   * managers. If the machine is shutting down, it stops the containers gracefully, and the managers
   * replace the tasks immediately. The traffic processes end, unless they are given another fate.
   */
  readonly close: (why?: {
    readonly isMachineStopping: boolean
    readonly fate?: Fate
    /** Reports whether the agent will start again automatically, which is the default. */
    readonly willReturn?: () => Promise<boolean>
  }) => Promise<void>
  /** Returns the unlock key of an unlocked manager with autolock. It also works after `close`. */
  readonly unlockKey: () => Uint8Array | undefined
}

export interface DaemonOptions {
  readonly config: DaemonConfig
  readonly clock: Clock
  readonly log: Log
  /** The most recent lines written by `log`. */
  readonly recentLog: RecentLog
  /** Called with an error that must terminate the process. */
  readonly onFatal: (error: unknown) => void
  /** The agent's executable. A caller that passes it must hold the state directory's lock. */
  readonly installation?: Installation
  /** The unlock key that the previous executable of this process handed over. */
  readonly unlockKey?: Uint8Array
}

interface Trackers {
  readonly errors: LoggedErrors
  readonly bugs: BugReports
}

/** The time limit for stopping containers if the engine hangs. */
const stopMsMax = (shutdownGraceSecondsMax + 10) * 1_000

/** Starts all components, and resolves when the API is listening. */
export async function startDaemon(given: DaemonOptions): Promise<Daemon> {
  const errors = trackErrors(given.log, given.clock)
  const options = { ...given, log: errors.log, errors, bugs: trackBugs(errors.log, given.clock) }
  const { config, log } = options
  const isLocked = given.installation !== undefined
  const directory = await openStateDirectory(realDisk, config.stateDirectory, log, { isLocked })
  // Bind the metrics address first. If the address is unavailable, the agent then fails before it
  // has started anything.
  const metrics =
    config.metricsAddress === undefined
      ? undefined
      : await (await import('../api/skep/metrics-server.ts')).openMetricsServer(
          config.metricsAddress,
          log,
        )
  try {
    return await startParts(options, { directory, metrics })
  } catch (error) {
    // An open metrics server would keep the process alive.
    await metrics?.close()
    throw error
  }
}

async function startParts(
  options: DaemonOptions & Trackers,
  {
    directory,
    metrics,
  }: {
    readonly directory: StateDirectory
    readonly metrics: MetricsServer | undefined
  },
): Promise<Daemon> {
  const { config, clock, log, recentLog, errors, bugs } = options
  const { damages } = directory
  let startCpuMs: number | undefined
  // This throws if another agent has the socket, whose traffic processes must not be adopted.
  await isStale(config.socketPath)
  const traffic = await openTraffic(options, () => startCpuMs ?? ownCpuMs())
  reportCrash(config.stateDirectory, log)
  if (isUnit('self')) reportUnitResult(unitResultPath, log)
  await loadKernelModules()
  loadDockerSettings()
  if (await eraseUnfinished(config.stateDirectory)) log('warn', 'cluster.unfinished', {})
  const files = new DurableFiles({ disk: realDisk, damages, log })
  const kind = await chooseRuntime(config, { isMember: await isMember(config), files, log })
  if (kind === 'docker') refuseTraits(config)
  // Load only the runtime that this node uses, so that the other costs no memory.
  const embedded =
    kind === 'embedded'
      ? await (await import('./embedded.ts')).openEmbedded({ config, clock, log, damages })
      : undefined
  const runtime = embedded ?? (await import('./docker-runtime.ts')).openDockerRuntime(options)
  const socketMounts = createSocketMounts({ socketPath: config.socketPath, clock, log })
  const checkMemory = watchMemory(log, realKernel, embedded?.shortages)
  const podmanFindings = kind === 'docker' ? watchForPodman(config.engineSocket, options) : () => []
  const networkd = guardAgainstNetworkd({ hasDocker: kind === 'docker', clock, log })
  const engineFindings = () => [...podmanFindings(), ...networkd.findings()]
  const publicMetrics = findPublicMetrics(config.metricsAddress)
  const longestPauseMs = watchPauses(clock)
  const machine = await createMachineWatch({
    longestPauseMs: () => Math.max(longestPauseMs(), longestDiskStallMs()),
    stateDirectory: config.stateDirectory,
    dockerSocket: kind === 'docker' ? config.engineSocket : undefined,
    init: initKind(),
    firewall: watchFirewall(() => traffic.status(), clock.steadyMs),
    errors: () => {
      checkMemory()
      const found = [errors, damages, socketMounts, bugs].flatMap((each) => each.findings())
      return [...found, ...engineFindings(), ...publicMetrics]
    },
    clock,
    otherDirectories: runtime.otherDirectories,
  })
  // A worker can ask for a verdict before the API exists.
  const api = Promise.withResolvers<LocalControlApi>()
  const apiServer = Promise.withResolvers<ApiServer>()
  const local = new LocalNode({
    ...nodeOptions(options, { damages, runtime, files }),
    ...defined({ installation: options.installation }),
    traffic,
    whenListening: apiServer.promise,
    machine: machine.look,
    watchMachine: errors.watch,
    judgeCluster: async (workerId) => {
      const { judgeCluster } = await import('../api/skep/overview-source.ts')
      return judgeCluster(await api.promise, workerId)
    },
    serveScoped: async (...client) => (await apiServer.promise).serveScoped(...client),
  })
  await local.resume()
  startCpuMs = ownCpuMs()
  if (local.node === undefined) traffic.noteListed()
  if (options.unlockKey !== undefined && local.node?.isLocked === true) {
    await local.node.unlock(options.unlockKey).catch((error: unknown) => {
      // The node still serves its containers, and reports the disk.
      if (findReadOnly([config.stateDirectory]) === undefined) throw error
    })
  }
  const backend = new LocalControlApi({
    config,
    clock,
    local,
    traffic,
    embedded,
    damages,
    machine,
    engineFindings,
    longestPauseMs,
    bugs,
    recentLog,
    restart: async () =>
      (await import('./restart/plain-restart.ts')).beginRestart(options.installation, log),
  })
  api.resolve(backend)
  mkdirSync(dirname(config.socketPath), { recursive: true })
  const server = createApiServer({
    backend,
    engineSocket: embedded?.engineSocket ?? config.engineSocket,
    lookUpImage: embedded === undefined ? createImageLookup(runtime.images, clock) : undefined,
    registry: runtime.images.registry,
    socketPath: config.socketPath,
    stateDirectory: config.stateDirectory,
    log,
  })
  await server.listen()
  apiServer.resolve(server)
  await socketMounts.repair()
  metrics?.serve(() => scrapeCluster(backend))
  const stopTrimming = startTrimming({ clock, quorumRole: () => local.node?.quorumRole ?? 'none' })
  const stopRepairLoop = startRepairLoop({
    clock,
    log,
    watch: watchKernelChanges,
    repairers: () => [
      networkd.repair,
      ...(local.node?.repairers() ?? []),
      ...(embedded ? [embedded.repair] : []),
    ],
  })
  log('info', 'agent.started', {
    version,
    socket: config.socketPath,
    state: config.stateDirectory,
    node: local.node?.identity.nodeId,
    runtime: kind,
  })
  return {
    unlockKey: () => local.node?.unlockKey,
    close: async (
      { isMachineStopping, fate = 'end', willReturn } = { isMachineStopping: false },
    ) => {
      stopTrimming()
      stopRepairLoop()
      socketMounts.close()
      // The announcement comes first, so that nothing that is slow to close can prevent it.
      if (!isMachineStopping) await local.node?.announceRestart()
      if (willReturn !== undefined) await local.node?.announceStop(willReturn)
      await metrics?.close()
      await server.close()
      // At a shutdown, clients are served until their containers have stopped.
      if (fate !== 'end') await traffic.close(fate)
      if (isMachineStopping) {
        log('info', 'machine.stopping', {})
        const signal = AbortSignal.timeout(stopMsMax)
        await local.shutDown(signal)
        // Stop standalone containers. They can exist even if the machine is not in a cluster.
        await embedded?.stopAll(signal)
      }
      await local.close()
      await traffic.close('end')
      await embedded?.close()
      directory.close()
      log('info', 'agent.stopped')
    },
  }
}

function openTraffic(
  { config, installation, clock, log }: DaemonOptions,
  startCpuMs: () => number,
): Promise<Traffic> {
  // An upgrade installs another file, and a rollback after a failed trial returns to the same one.
  const { dev, ino, mtimeMs } = statSync(ownProgram().at(-1) ?? '')
  // An agent whose trial has failed is still running for a moment, and must not evict its predecessors.
  let isOnTrial = installation?.trial()?.state === 'running'
  return Traffic.open({
    socketPath: config.socketPath,
    stateDirectory: config.stateDirectory,
    build: `${version}-${dev}-${ino}-${Math.floor(mtimeMs)}`,
    isOnTrial: () => {
      isOnTrial &&= installation?.trial()?.state !== 'confirmed'
      return isOnTrial
    },
    isMemoryShort: () => isMemoryShort(realKernel),
    startCpuMs,
    ...defined({ markBit: config.markBit }),
    clock,
    log,
  })
}

/**
 * Reports whether this machine is in a cluster. Also returns true if the identity file exists but
 * is unreadable.
 */
async function isMember({ stateDirectory }: DaemonConfig): Promise<boolean> {
  try {
    return (await loadIdentity(stateDirectory)) !== undefined
  } catch (error) {
    if (isUnreadable(error)) return true
    throw error
  }
}

/**
 * Throws `invalid-argument` if engine labels or generic resources were given. On a node with
 * Docker, they must be configured in dockerd instead.
 */
function refuseTraits({ traits }: DaemonConfig): void {
  const flag = Object.keys(traits.labels).length > 0 ? 'engine-label' : 'node-generic-resource'
  if (flag !== 'engine-label' && traits.generic.length === 0) return
  const own = flag === 'engine-label' ? 'label' : flag
  const remedy = `this node runs Docker, so pass --${own} to dockerd instead`
  throw new CodedError(
    'invalid-argument',
    `--${flag} applies only to nodes without Docker; ${remedy}`,
  )
}

/** Builds the options for this machine's node. */
function nodeOptions(
  { config, clock, log, bugs, onFatal }: DaemonOptions & Trackers,
  {
    damages,
    runtime,
    files,
  }: {
    readonly damages: Damages
    readonly runtime: TaskRuntime
    readonly files: DurableFiles
  },
): Omit<
  NodeOptions,
  'onApplied' | 'traffic' | 'machine' | 'watchMachine' | 'judgeCluster' | 'serveScoped'
> {
  const { stateDirectory, socketPath } = config
  const frozenPath = `${socketPath}.frozen`
  const volumeMemory = { path: join(stateDirectory, volumeMemoryFile), files, frozenPath }
  return {
    stateDirectory,
    socketPath,
    dockerSocket: config.engineSocket,
    clock,
    log,
    bugs,
    onFatal,
    damages,
    diskDirectories: [stateDirectory, ...runtime.otherDirectories],
    startCpuMs: Math.round(ownCpuMs()),
    configured: {
      listen: config.listenAddress,
      advertise: config.advertiseAddress,
      given: config.given,
    },
    registries: config.registries,
    filesDirectory: join(dirname(socketPath), 'tasks'),
    makeExecutor: (nodeId, files, neighbors) =>
      runtime.makeExecutor(nodeId, { files, neighbors, volumeMemory }),
    images: runtime.images,
  }
}
