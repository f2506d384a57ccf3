// Daemon: all parts of the agent on this machine, started in order and stopped in reverse.

import { mkdirSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { watchKernelChanges } from '../../net/linux/netlink/kernel-changes.ts'
import { createApiServer } from '../api/server.ts'
import { scrapeCluster } from '../api/skep/metrics.ts'
import type { MetricsServer } from '../api/skep/metrics-server.ts'
import type { Clock } from '../base/clock.ts'
import type { DaemonConfig } from '../base/config.ts'
import type { RecentLog } from '../base/recent-log.ts'
import { version } from '../base/version.ts'
import { createDockerExecutor } from '../containers/docker/docker-executor.ts'
import { dockerImageExchange } from '../containers/docker/lazy-image-exchange.ts'
import { createMachineWatch } from '../doctor/machine-watch.ts'
import { Forwarding, forwardingFile } from '../firewall/forwarding.ts'
import { eraseUnfinished, loadIdentity } from '../keys/identity.ts'
import type { NodeOptions } from '../node/node-options.ts'
import { type Damages, isUnreadable } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { DurableFiles } from '../storage/durable-files.ts'
import { openStateDirectory, type StateDirectory } from '../storage/state-directory.ts'
import { initKind } from './boot-service.ts'
import { LocalControlApi } from './control-api.ts'
import type { Embedded } from './embedded.ts'
import { loadKernelModules } from './kernel-modules.ts'
import { LocalNode } from './local-node.ts'
import { ownCpuMs, startTrimming } from './memory.ts'
import { startRepairLoop } from './repair-loop.ts'
import { chooseRuntime } from './runtime-choice.ts'

export interface Daemon {
  /** Containers run on, unless the machine itself goes down: then they end in good order, and others are told. */
  readonly close: (why?: { readonly isMachineStopping: boolean }) => Promise<void>
}

export interface DaemonOptions {
  readonly config: DaemonConfig
  readonly clock: Clock
  readonly log: Log
  /** What `log` has written lately. */
  readonly recentLog: RecentLog
  /** The process must end. */
  readonly onFatal: (error: unknown) => void
}

/** For an engine that does not answer: the unit (service-unit.ts) gives the agent 90 s in all. */
const stopMsMax = 80_000

/** Where Docker keeps images unless it is told otherwise; they may be on a disk of their own. */
const dockerDirectories = ['/var/lib/docker', '/var/lib/containerd']

/** Starts everything; resolves when the API answers. */
export async function startDaemon(options: DaemonOptions): Promise<Daemon> {
  const { config, log } = options
  const directory = await openStateDirectory(realDisk, config.stateDirectory, log)
  // Before all else: an address that cannot be had ends the agent while nothing runs yet.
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
    // It would keep the process alive.
    await metrics?.close()
    throw error
  }
}

async function startParts(
  options: DaemonOptions,
  {
    directory,
    metrics,
  }: { readonly directory: StateDirectory; readonly metrics: MetricsServer | undefined },
): Promise<Daemon> {
  const { config, clock, log, recentLog } = options
  const { damages } = directory
  await loadKernelModules()
  if (await eraseUnfinished(config.stateDirectory)) log('warn', 'cluster.unfinished', {})
  const files = new DurableFiles({ disk: realDisk, damages, log })
  const kind = await chooseRuntime(config, { isMember: await isMember(config), files, log })
  if (kind === 'docker') refuseTraits(config)
  // Loaded only where it is needed: with Docker nobody pays for it.
  const embedded =
    kind === 'embedded'
      ? await (await import('./embedded.ts')).openEmbedded({ config, clock, log, damages })
      : undefined
  const machine = createMachineWatch({
    stateDirectory: config.stateDirectory,
    init: initKind(),
    clock,
    otherDirectories: kind === 'docker' ? dockerDirectories : [],
  })
  const local = new LocalNode({
    ...nodeOptions(options, { damages, embedded, files }),
    machine: machine.look,
  })
  await local.resume()
  const backend = new LocalControlApi({
    config,
    clock,
    local,
    embedded,
    damages,
    machine,
    recentLog,
  })
  mkdirSync(dirname(config.socketPath), { recursive: true })
  const server = createApiServer({
    backend,
    engineSocket: embedded?.engineSocket ?? config.engineSocket,
    socketPath: config.socketPath,
    log,
  })
  await server.listen()
  metrics?.serve(() => scrapeCluster(backend))
  const stopTrimming = startTrimming({ clock })
  const stopRepairLoop = startRepairLoop({
    clock,
    log,
    watch: watchKernelChanges,
    repairers: () => [...(local.node?.repairers() ?? []), ...(embedded ? [embedded.repair] : [])],
  })
  log('info', 'agent.started', {
    version,
    socket: config.socketPath,
    state: config.stateDirectory,
    node: local.node?.identity.nodeId,
    runtime: kind,
  })
  return {
    close: async ({ isMachineStopping } = { isMachineStopping: false }) => {
      stopTrimming()
      stopRepairLoop()
      await metrics?.close()
      await server.close()
      if (isMachineStopping) {
        log('info', 'machine.stopping', {})
        const signal = AbortSignal.timeout(stopMsMax)
        await local.shutDown(signal)
        // Those that people run, where there is no node.
        await embedded?.stopAll(signal)
      }
      await local.close()
      await embedded?.close()
      directory.close()
      log('info', 'agent.stopped')
    },
  }
}

/** A node whose identity cannot be read is a member all the same. */
async function isMember({ stateDirectory }: DaemonConfig): Promise<boolean> {
  try {
    return (await loadIdentity(stateDirectory)) !== undefined
  } catch (error) {
    if (isUnreadable(error)) return true
    throw error
  }
}

/** Labels and resources of a Docker engine are dockerd's to configure. Throws invalid-argument. */
function refuseTraits({ traits }: DaemonConfig): void {
  const flag = Object.keys(traits.labels).length > 0 ? 'engine-label' : 'node-generic-resource'
  if (flag !== 'engine-label' && traits.generic.length === 0) return
  const own = flag === 'engine-label' ? 'label' : flag
  const remedy = `this node runs Docker: give dockerd --${own} instead`
  throw new CodedError('invalid-argument', `--${flag} is for nodes without Docker; ${remedy}`)
}

/** What this machine gives a node, with Docker or the embedded runtime. */
function nodeOptions(
  { config, clock, log, onFatal }: DaemonOptions,
  {
    damages,
    embedded,
    files,
  }: {
    readonly damages: Damages
    readonly embedded: Embedded | undefined
    readonly files: DurableFiles
  },
): Omit<NodeOptions, 'onApplied' | 'machine'> {
  const { stateDirectory, socketPath, engineSocket, markBit } = config
  const volumeMemory = { path: join(stateDirectory, 'worker/volumes.json'), files }
  return {
    stateDirectory,
    socketPath,
    clock,
    log,
    onFatal,
    damages,
    ...defined({ markBit }),
    diskDirectories: [stateDirectory, ...(embedded === undefined ? dockerDirectories : [])],
    startCpuMs: Math.round(ownCpuMs()),
    configured: {
      listen: config.listenAddress,
      advertise: config.advertiseAddress,
      given: config.given,
    },
    filesDirectory: join(dirname(socketPath), 'tasks'),
    makeExecutor: (nodeId, files, neighbors) =>
      embedded?.makeExecutor(nodeId, { files, neighbors, volumeMemory }) ??
      createDockerExecutor({
        socket: engineSocket,
        nodeId,
        log,
        clock,
        files,
        neighbors,
        volumeMemory,
        forwarding: new Forwarding(join(stateDirectory, forwardingFile), [6]),
      }),
    images: embedded?.images ?? dockerImageExchange(config),
  }
}
