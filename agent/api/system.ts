// Implements ping, version and info by adding the cluster's information to the engine's responses.
// These routes also work without an engine, so that clients can still use the cluster.

import { cpus, hostname, release, totalmem } from 'node:os'
import { defined } from '../../core/base/defined.ts'
import { CodedError, formatError } from '../../core/base/error.ts'
import { formatTime } from '../../core/base/time.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import { defaultClusterSpec } from '../../core/object/defaults.ts'
import { type ClusterTrust, formatClusterInfo } from '../../core/spec/cluster-json.ts'
import type { View } from '../../core/store/view.ts'
import { votersOf } from '../../core/store/voters.ts'
import { apiVersionMin, apiVersionNewest } from '../base/api-version.ts'
import { commit, libraryVersions } from '../base/version.ts'
import type { ControlApi, LocalState } from './backend.ts'
import { type ClusterRequestContext, isRestricted } from './cluster-context.ts'
import { sendJson } from './http/request-context.ts'
import { isObject } from './proxy/engine.ts'
import { clusterTls, isRotating } from './tls.ts'

type Document = Readonly<Record<string, unknown>>

/**
 * If the engine does not respond to a ping within this time, the agent responds without the
 * engine's headers.
 */
const pingTimeoutMs = 1_000

/**
 * GET and HEAD /_ping. Clients read the API version, the builder version and the cluster state from
 * the headers.
 */
export async function ping(call: ClusterRequestContext): Promise<void> {
  const { response } = call
  const engine = await pingEngine(call)
  if (engine.builderVersion !== undefined) {
    response.setHeader('Builder-Version', engine.builderVersion)
  }
  response.setHeader('Docker-Experimental', engine.experimental ?? 'false')
  const local = call.api.backend.state()
  response.setHeader('Swarm', formatSwarmState(local))
  response.setHeader('Cache-Control', 'no-cache, no-store, must-revalidate')
  response.setHeader('Pragma', 'no-cache')
  const isHead = call.request.method === 'HEAD'
  response.writeHead(200, {
    'Content-Type': 'text/plain; charset=utf-8',
    'Content-Length': isHead ? 0 : 2,
  })
  response.end(isHead ? undefined : 'OK')
}

interface EnginePing {
  readonly builderVersion?: string
  readonly experimental?: string
}

async function pingEngine(call: ClusterRequestContext): Promise<EnginePing> {
  const { engine } = call.api
  if (engine.socketPath === undefined) return {}
  try {
    // Use HEAD, so that there is no response body to wait for. Docker 18.09 and later support HEAD
    // /_ping.
    const answer = await engine.json(
      {},
      { method: 'HEAD', path: '/_ping', timeoutMs: pingTimeoutMs },
    )
    const text = (name: string): string | undefined => {
      const value = answer.headers[name]
      return typeof value === 'string' && value !== '' ? value : undefined
    }
    engine.noteVersion(text('api-version'))
    if (engine.known() === undefined) await engine.facts()
    const builderVersion = text('builder-version')
    const experimental = text('docker-experimental')
    return {
      ...defined({ builderVersion, experimental }),
    }
  } catch (error) {
    if (error instanceof CodedError) return {}
    throw error
  }
}

/** Returns `active/manager`, `active/worker`, `inactive`, `pending`, `locked` or `error`. */
function formatSwarmState(local: LocalState): string {
  return local.state === 'active' ? `active/${local.isManager ? 'manager' : 'worker'}` : local.state
}

/**
 * GET /version returns the engine's response with the agent's API versions, and with Skep added as
 * a component.
 */
export async function version(call: ClusterRequestContext): Promise<void> {
  const { engine, backend } = call.api
  const { agentVersion } = backend.state()
  const facts = await engine.facts()
  const document: Document = facts?.document ?? ownVersion(agentVersion)
  const parts = Array.isArray(document['Components']) ? (document['Components'] as unknown[]) : []
  const own = {
    Name: 'Skep',
    Version: agentVersion,
    Details: {
      ApiVersion: apiVersionNewest,
      MinAPIVersion: apiVersionMin,
      GitCommit: commit,
      ...libraryVersions(),
    },
  }
  sendJson(call, 200, {
    ...document,
    Components: [...parts, own],
    ApiVersion: apiVersionNewest,
    MinAPIVersion: apiVersionMin,
  })
}

function ownVersion(agentVersion: string): Document {
  return {
    Platform: { Name: 'Skep' },
    Version: agentVersion,
    Os: 'linux',
    Arch: goArchitecture(),
    KernelVersion: release(),
  }
}

/** Returns the CPU architecture under the name that Go and Docker use. */
function goArchitecture(): string {
  return process.arch === 'x64' ? 'amd64' : process.arch
}

/**
 * GET /info returns the engine's response, but replaces its Swarm section with the information
 * about this cluster.
 */
export async function info(call: ClusterRequestContext): Promise<void> {
  const document = (await engineInfo(call)) ?? ownInfo(call)
  const { swarm, warnings } = await swarmInfo(call)
  const engineWarnings = Array.isArray(document['Warnings']) ? document['Warnings'] : []
  const { backend } = call.api
  const lacks = [
    ...backend.damages(),
    ...backend.kernelLacks(),
    ...missingKeyWarnings(backend),
  ].map((text) => `WARNING: ${text}`)
  const { agentVersion, stateDirectory } = backend.state()
  const all = [...engineWarnings, ...lacks, ...warnings]
  sendJson(call, 200, {
    ...document,
    Swarm: swarm,
    Warnings: all.length === 0 ? null : all,
    Agent: {
      Version: agentVersion,
      Commit: commit,
      ...defined({ StateDirectory: stateDirectory }),
    },
  })
}

/**
 * Returns a warning if this node lacks private keys for HTTPS. The keys are missing on a manager
 * that is still locked. They are also missing after a restart if the node is not allowed to store
 * them on disk.
 */
function missingKeyWarnings(backend: ControlApi): readonly string[] {
  const [first, ...more] = backend.namesWithoutKey().toSorted()
  if (first === undefined) return []
  const names = more.length === 0 ? first : `${first} and ${more.length} more`
  return [
    backend.state().state === 'locked'
      ? `This manager is locked, so it cannot serve HTTPS for ${names}. Run "agent unlock" to make the keys available.`
      : `This node cannot serve HTTPS for ${names} until it reaches a manager and receives the keys.`,
  ]
}

/** Returns the engine's /info, or undefined if the engine is absent or unreachable. */
async function engineInfo(call: ClusterRequestContext): Promise<Document | undefined> {
  const { engine } = call.api
  const facts = await engine.facts()
  if (facts === undefined) return undefined
  try {
    const { status, json } = await engine.json(call, { path: '/info' })
    return status === 200 && isObject(json) ? json : undefined
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  }
}

/** Builds a replacement for the engine's /info from what the agent knows about this machine. */
function ownInfo(call: ClusterRequestContext): Document {
  const { agentVersion, nodeId } = call.api.backend.state()
  return {
    ID: nodeId ?? '',
    Containers: 0,
    ContainersRunning: 0,
    ContainersPaused: 0,
    ContainersStopped: 0,
    Images: 0,
    Driver: '',
    DriverStatus: [],
    Plugins: { Volume: [], Network: [], Authorization: null, Log: [] },
    MemoryLimit: true,
    SwapLimit: true,
    CpuCfsPeriod: true,
    CpuCfsQuota: true,
    CPUShares: true,
    CPUSet: true,
    PidsLimit: true,
    IPv4Forwarding: true,
    Debug: false,
    OomKillDisable: false,
    SystemTime: formatTime(call.api.backend.nowMs()),
    LoggingDriver: '',
    KernelVersion: release(),
    OperatingSystem: 'Linux',
    OSType: 'linux',
    Architecture: process.arch === 'x64' ? 'x86_64' : 'aarch64',
    NCPU: cpus().length,
    MemTotal: totalmem(),
    GenericResources: null,
    Name: hostname(),
    Labels: [],
    ExperimentalBuild: false,
    ServerVersion: agentVersion,
    Runtimes: {},
    DefaultRuntime: '',
    LiveRestoreEnabled: false,
    SecurityOptions: [],
    Warnings: [engineWarning(call)],
  }
}

function engineWarning(call: ClusterRequestContext): string {
  const { socketPath } = call.api.engine
  return socketPath === undefined
    ? 'WARNING: No container engine on this node: the agent runs containers itself'
    : `WARNING: The container engine at unix://${socketPath} is not responding`
}

/**
 * Builds the Swarm section of /info. Failures are reported in its Error field instead of being
 * thrown.
 */
async function swarmInfo(
  call: ClusterRequestContext,
): Promise<{ readonly swarm: Document; readonly warnings: readonly string[] }> {
  const local = call.api.backend.state()
  const head = {
    NodeID: local.state === 'locked' ? '' : (local.nodeId ?? ''),
    NodeAddr: local.nodeAddress,
    LocalNodeState: local.state,
    ControlAvailable: local.state === 'active' && local.isManager,
    Error: local.error ?? '',
    RemoteManagers:
      local.remoteManagers.length === 0
        ? null
        : local.remoteManagers.map(({ nodeId, address }) => ({ NodeID: nodeId, Addr: address })),
  }
  if (!head.ControlAvailable) return { swarm: head, warnings: [] }
  try {
    const view = await call.api.backend.read()
    const cluster = view.cluster()
    const managers = [...view.all('node')].filter((node) => node.spec.role === 'manager').length
    const swarm = {
      ...head,
      Nodes: view.count('node'),
      Managers: managers,
      ...(cluster === undefined
        ? {}
        : {
            Cluster: formatClusterInfo(shownCluster(call, cluster), trustOf(call, view, cluster)),
          }),
    }
    const warnings = [
      ...(votersOf(view, call.api.backend.voting()).length === 2 ? [twoManagers] : []),
      ...(cluster !== undefined && hasOwnTicks(cluster) ? [ownTicks] : []),
    ]
    return { swarm, warnings }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return { swarm: { ...head, Error: formatError(error) }, warnings: [] }
  }
}

/** Only an administrator sees the default log driver, because its options may contain a token. */
function shownCluster(call: ClusterRequestContext, cluster: Cluster): Cluster {
  return isRestricted(call) ? { ...cluster, spec: { ...cluster.spec, taskDefaults: {} } } : cluster
}

function trustOf(call: ClusterRequestContext, view: View, cluster: Cluster): ClusterTrust {
  const tls = clusterTls(call.api.backend, cluster)
  return { tls, isRotating: isRotating(view, cluster) }
}

/**
 * Reports whether the user has changed Swarm's Raft tick settings. Skep ignores them and adapts its
 * election timing to the network.
 */
function hasOwnTicks({ spec: { raft } }: Cluster): boolean {
  const { electionTick, heartbeatTick } = defaultClusterSpec.raft
  return raft.electionTick !== electionTick || raft.heartbeatTick !== heartbeatTick
}

const ownTicks =
  'WARNING: ElectionTick and HeartbeatTick have no effect, because managers adapt their timing to the network. On a metered link, use "agent swarm update --link metered".'

const twoManagers =
  'WARNING: A cluster with two managers cannot tolerate a manager failure. If either fails, you cannot make changes. Add a third manager, or demote one.'
