// The messages of a worker's session with the managers. Any machine that once had a join token can
// be a worker, so every field is validated here before the code in core/ sees it.
// core/command/node-restriction.ts decides what a node may change.
//
// A value that no correct agent would send is rejected. Other values come from the agent's machine,
// such as an address or a message from the container engine, and can be invalid even if the agent
// is correct. Such a value is truncated, cleaned or omitted instead.
//
//   worker                                     manager
//     | -- session.open: description, tasks --> |   request; the response is the welcome
//     | <- session.assign: seq 1, everything -- |   message; then differences, seq 2, 3, ...
//     | -- session.beat ----------------------> |   request; the response has the last seq
//     | -- session.report --------------------> |   message
//     | <- session.table ---------------------- |   message: the member table
//     | <- session.moved ---------------------- |   message: the leader has changed, open again
//     | -- session.leave ---------------------> |   request: the node leaves
//     | -- session.restart -------------------> |   request: the agent stops and will return

import { formatIp, hostMac, parseIp, parseNodeAddress } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { estimateSize } from '../../core/base/size.ts'
import { sanitizeText } from '../../core/base/text.ts'
import { noMeshChange } from '../../core/dispatch/mesh.ts'
import { noOverlayChange } from '../../core/dispatch/overlay.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { AgentFile } from '../../core/object/agent-file.ts'
import type { FailedCheck } from '../../core/object/failed-check.ts'
import {
  type FloatingReport,
  floatingAddressesMax,
  floatingStates,
} from '../../core/object/floating-address.ts'
import type { ImageDownload } from '../../core/object/image-download.ts'
import {
  type EnginePlugin,
  type Finding,
  type FoundPath,
  type FullDisk,
  type GenericResource,
  missingAddressesMax,
  type NetworkDescription,
  type NodeDescription,
  type NodeResources,
  type NodeRoute,
  type OutsideAddress,
  outsideAddressesMax,
  type PathReport,
  type Platform,
  pathKinds,
  reportedPaths,
  surroundingsMax,
  survivingTasksMax,
  type UnavailablePort,
  unavailablePortsMax,
  unreachableNodesMax,
} from '../../core/object/node.ts'
import type { ClockReading } from '../../core/object/node-clock.ts'
import type { OpenPort } from '../../core/object/service.ts'
import {
  type ContainerStatus,
  failureCauses,
  type Listening,
  type TaskEndpoint,
  type TaskReport,
  type TaskStatus,
  taskStates,
} from '../../core/object/task.ts'
import {
  type AttemptReport,
  attemptStates,
  type ExecutableReport,
} from '../../core/object/upgrade.ts'
import {
  type AnonymousVolume,
  storagePathCharactersMax,
  storagePathsMax,
  type TaskStorage,
} from '../../core/object/volume/task-storage.ts'
import {
  type NodeVolumes,
  ownLabelCharactersMax,
  type PresentVolume,
} from '../../core/object/volume/volume.ts'
import type { Epoch } from '../../core/raft/types.ts'
import {
  anything,
  bytes,
  count,
  field,
  flag,
  id,
  invalid,
  list,
  oneOf,
  optional,
  readFields,
  refine,
  type Schema,
  shown,
  struct,
  text,
  timeMs,
  trusted,
  union,
} from './check.ts'
import { readDataReport } from './data-messages.ts'
import { readPortCheck, unansweredTasks } from './port-report.ts'
import { readEpoch } from './raft-messages.ts'
import { secondWriters } from './second-writers.ts'

/** The size limit of a member table, including its signature. */
export const signedTableBytesMax = 8 * 1024 * 1024

/** A node sends this message to open its session. */
export interface SessionOpen {
  /** The node chooses a random ID for each session. */
  readonly session: string
  /** Identifies this run of the agent. */
  readonly incarnation: string
  readonly description: NodeDescription
  /** The node's address, without a port. */
  readonly address: string
  readonly reports: readonly TaskReport[]
  /**
   * The node's named volumes. The field is absent if the agent is too old to report volumes, or has
   * not listed them yet.
   */
  readonly volumes?: NodeVolumes
  /**
   * The cluster key that signed the node's certificate. If the cluster has since rotated that key,
   * the node gets a new certificate.
   */
  readonly trustedKey?: Uint8Array
  /** The Raft log index of the member table that the node has. It serves as the table's version. */
  readonly tableIndex: number
  /** The reason why the node cannot run tasks. Absent on a healthy node. */
  readonly fault?: string
  /** The time on the clock that stamps the node's reports, which may be wrong by years. */
  readonly sentAtMs: number
  /** The node's date. Absent if the agent is too old to report it. */
  readonly clock?: ClockReading
  /** The last cluster epoch that the node knows, if any. */
  readonly epoch?: Epoch
  /** Present if the node is a manager or is about to become one. */
  readonly manager?: SessionManager
  /**
   * The CPU time that the agent needed to start. It indicates how fast the node's processor is,
   * regardless of the current load.
   */
  readonly startCpuMs?: number
  /** The names of the fleets that the node runs. A restored leader may not know them. */
  readonly fleets?: readonly string[]
}

interface SessionManager {
  readonly key: Uint8Array
  readonly address: string
}

/** The changes to a node's tasks since its last report. */
export interface SessionReport {
  readonly session: string
  readonly reports: readonly TaskReport[]
  /** All of the node's volumes. Present only if they have changed. */
  readonly volumes?: NodeVolumes
  /** The time on the clock that stamps the node's reports. */
  readonly sentAtMs: number
  /** The node's date. Present only after a step of the date, and every few minutes. */
  readonly clock?: ClockReading
}

/** The response to `SessionOpen`. */
export interface SessionWelcome {
  /** The interval between heartbeats. */
  readonly heartbeatMs: number
  /**
   * Whether the leader has a quorum. If it does, the node is allowed to run tasks that need a
   * lease.
   */
  readonly isQuorate: boolean
  /** The signed member table. Empty if the node already has it. */
  readonly table: Uint8Array
  readonly epoch: Epoch
  /**
   * A node rotates its keys before they reach this age. If this field is absent, the node does not
   * rotate its keys.
   */
  readonly keyMsMax?: number
  /** The certificate for the manager key in `SessionOpen`. */
  readonly managerCertificate?: Uint8Array
  /** A new worker certificate, if the current one was signed with an old cluster key. */
  readonly certificate?: Uint8Array
}

/** The response to a heartbeat. */
export interface HeartbeatReply {
  /** The sequence number of the last assignment that was sent. */
  readonly seq: number
  /** See `SessionWelcome`. */
  readonly isQuorate: boolean
  /**
   * How long after its scheduled time the heartbeat arrived (core/dispatch/heartbeat-slot.ts).
   * Older managers omit this field.
   */
  readonly lateMs?: number | undefined
}

/** Assignments are numbered from 1 in each session, so that the node notices a lost message. */
export interface SessionAssign {
  readonly session: string
  readonly seq: number
  readonly assignments: Assignments
}

/**
 * The heartbeats of several nodes. The gateway node of these nodes collects the heartbeats and
 * relays them to the leader.
 */
export interface RelayedHeartbeats {
  readonly beats: readonly { readonly nodeId: NodeId; readonly session: string }[]
}

/**
 * The leader's response has one sequence number for each heartbeat, in order. The number is -1 for
 * an unknown session.
 */
export interface RelayedHeartbeatReplies extends Omit<HeartbeatReply, 'seq'> {
  readonly seqs: readonly number[]
}

/**
 * The length limit for short identifiers, such as the random IDs of a session or of one run of the
 * agent.
 */
const nameMax = 64
const textMax = 256
/**
 * The length limit for a message that Skep itself produces. Such a message may include a path or an
 * error from the kernel.
 */
const sentenceMax = 1_024
/**
 * The length limit for the container engine's error message about a container that cannot start.
 */
const longTextMax = 8 * 1024
const certificateBytesMax = 8 * 1024
const reportsMax = 20_000
const itemsMax = 1_000
const labelKeyMax = 1_024
/**
 * The maximum number of addresses that a node can announce. More addresses would not make the node
 * easier to reach.
 */
const hostsMax = 16
/**
 * The size limit of a node's description, which every manager must store. A description usually has
 * a few kB.
 */
const descriptionBytesMax = 256 * 1024
const pidMax = 2 ** 31 - 1
/**
 * The limit is high so that a router with a large routing table can join the cluster. The managers
 * store only the routes with the shortest prefixes.
 */
const routesMax = 50_000
/**
 * The upper limit for the state level, which is the version of the cluster's data format
 * (core/store/level.ts). Each release raises the level by at most one, so this limit is generous.
 */
const levelMax = 10_000
/** The maximum number of heartbeats that a gateway node relays in one message. */
export const heartbeatsMax = 20_000

const portNumber = count(1, 65_535)
const protocol = oneOf('tcp', 'udp', 'sctp')

/** Reads the highest state level (version of the cluster's data format) that an agent supports. */
export const stateLevel = count(1, levelMax)

/** IP addresses in canonical form. Strings that are not addresses are omitted. */
function ipAddresses(max: number): Schema<readonly string[]> {
  return refine(list(text(textMax), max, 'each'), (texts) =>
    texts.flatMap((each) => {
      const ip = parseIp(each)
      return ip === undefined ? [] : [formatIp(ip)]
    }),
  )
}

const labelValue = shown(longTextMax)

const labels = refine(readFields, (fields) => {
  const entries = Object.entries(fields)
  if (entries.length > itemsMax) {
    throw new CodedError('bad-request', `${entries.length} labels, at most ${itemsMax} are allowed`)
  }
  return Object.fromEntries(
    entries.map(([key, value]) => [sanitizeText(key, labelKeyMax), labelValue(value, key)]),
  )
})

const genericResource = union<GenericResource>('generic resource', {
  discrete: { kind: shown(textMax), value: count() },
  named: { kind: shown(textMax), value: shown(textMax) },
})

const plugin = struct<EnginePlugin>('plugin', { type: shown(textMax), name: shown(textMax) })

const unavailablePort = struct<UnavailablePort>('port', {
  port: portNumber,
  protocol,
  service: shown(textMax),
  reason: shown(sentenceMax),
})

const finding = struct<Finding>('finding', {
  level: oneOf('fault', 'limit'),
  text: shown(sentenceMax),
  remedy: shown(sentenceMax),
})

const floatingReport = struct<FloatingReport>('floating', {
  address: shown(nameMax),
  // A state that only a newer worker knows does not exclude the worker from the cluster.
  state: refine(text(nameMax), (word) => floatingStates.find((each) => each === word) ?? 'unable'),
  detail: optional(shown(textMax)),
})

const route = struct<NodeRoute>('route', { destination: shown(nameMax), interface: shown(nameMax) })

const managerAddress = refine(text(300), (address) => {
  if (parseNodeAddress(address) !== undefined) return address
  throw invalid('address', `is ${address}, must be HOST:PORT`)
})

export const readOutsideAddresses = list(
  struct<OutsideAddress>('outside', { id, address: managerAddress }),
  outsideAddressesMax,
)

const nodeNetwork = struct<NetworkDescription>('network', {
  addresses: refine(ipAddresses(64), (addresses) => addresses.slice(0, hostsMax)),
  dataPathAddress: optional(shown(textMax)),
  routes: list(route, routesMax),
  moreAddresses: optional(ipAddresses(surroundingsMax)),
  gateways: optional(ipAddresses(surroundingsMax)),
  resolvers: optional(ipAddresses(surroundingsMax)),
  interfaces: optional(list(text(textMax), surroundingsMax)),
  policyRoutes: optional(list(route, surroundingsMax)),
  port: portNumber,
  hasAes: flag,
  missing: list(shown(sentenceMax), 64, 'item'),
})

const foundPath = struct<FoundPath>('path', {
  path: refine(text(reportedPaths.pathCharactersMax), (path) => path.toWellFormed()),
  // A kind that only a newer worker knows does not exclude the worker.
  kind: refine(text(nameMax), (word) => pathKinds.find((kind) => kind === word) ?? 'unchecked'),
})

const pathReport = struct<PathReport>('paths', {
  found: list(foundPath, reportedPaths.countMax),
  isPartial: optional(flag),
})

const agentFile = struct<AgentFile>('file', {
  sha256: shown(nameMax),
  sizeBytes: count(),
  version: shown(textMax),
  commit: shown(textMax),
  commitSeconds: count(),
  platform: shown(nameMax),
  stateLevel,
})

/** An attempt is omitted if only a newer agent knows its state. */
const attempt = refine(
  struct<Omit<AttemptReport, 'state'> & { readonly state: string }>('attempt', {
    id: text(nameMax),
    state: text(nameMax),
    receivedBytes: count(),
    reason: optional(shown(sentenceMax)),
    installed: optional(agentFile),
  }),
  (sent): AttemptReport | undefined => {
    const state = attemptStates.find((each) => each === sent.state)
    return state && { ...sent, state }
  },
)

const executable = struct<ExecutableReport>('executable', {
  platform: shown(nameMax),
  commitSeconds: count(),
  restartMsMax: count(),
  attempt: optional(attempt),
})

const nodeDescription = struct<NodeDescription>('description', {
  hostname: shown(textMax),
  platform: struct<Platform>('platform', { architecture: shown(nameMax), os: shown(nameMax) }),
  resources: struct<NodeResources>('resources', {
    nanoCpus: count(),
    memoryBytes: count(),
    generic: list(genericResource, itemsMax),
  }),
  engine: struct<NodeDescription['engine']>('engine', {
    version: shown(textMax),
    labels,
    plugins: list(plugin, itemsMax),
  }),
  runtime: oneOf('docker', 'embedded'),
  agentVersion: shown(textMax),
  agentCommit: optional(shown(textMax)),
  stateLevel: optional(stateLevel),
  hasSlotAddresses: optional(flag),
  listenPort: optional(portNumber),
  publicAddress: optional(shown(textMax)),
  hardwareId: optional(shown(textMax)),
  isTunneled: optional(flag),
  outsideAddresses: optional(readOutsideAddresses),
  unreachableNodes: optional(list(id<NodeId>, unreachableNodesMax, 'node')),
  secondWriters: optional(secondWriters),
  survivingTaskIds: optional(list(id<TaskId>, survivingTasksMax, 'task')),
  deafPorts: optional(list(unavailablePort, unavailablePortsMax)),
  unansweredTasks: optional(unansweredTasks),
  missingAddresses: optional(ipAddresses(missingAddressesMax)),
  floating: optional(list(floatingReport, floatingAddressesMax)),
  fullDisk: optional(
    struct<FullDisk>('fullDisk', {
      percent: count(0, 100),
      freeBytes: count(),
      mountPoint: optional(shown(textMax)),
    }),
  ),
  isDiskReadOnly: optional(flag),
  isFileSystemRefused: optional(flag),
  stallSeconds: optional(count()),
  findings: optional(list(finding, limits.findingsMax)),
  network: optional(nodeNetwork),
  paths: optional(pathReport),
  executable: optional(executable),
})

/**
 * Checks the size of a node's description. The `network` field does not count toward the limit,
 * because the managers store only a few of the routes in it.
 */
function checkSize(description: NodeDescription): NodeDescription {
  const { network: _, ...counted } = description
  const sizeBytes = estimateSize(counted)
  if (sizeBytes <= descriptionBytesMax) return description
  const message = `the description of the node has ${sizeBytes} bytes, but the limit is ${descriptionBytesMax}; use fewer or shorter engine labels`
  throw new CodedError('bad-request', message)
}

/**
 * A container with a malformed ID is omitted. The container engine would treat such an ID as a
 * name, and that name might match another container.
 */
const container = refine(
  struct<ContainerStatus>('container', {
    id: text(textMax),
    pid: count(0, pidMax),
    exitCode: count(-(2 ** 31), 2 ** 32 - 1),
  }),
  (status) => (/^[0-9a-f]{64}$/.test(status.id) ? status : undefined),
)

const portConfig = struct<OpenPort>('port', {
  name: optional(shown(textMax)),
  protocol,
  targetPort: count(0, 65_535),
  publishedPort: optional(count(0, 65_535)),
  publishMode: oneOf('ingress', 'host'),
})

const endpointAddresses = ipAddresses(16)

/**
 * A network endpoint is omitted if it has no valid unicast MAC address, even if its IP addresses
 * are valid. The task then keeps its assigned MAC address.
 */
const endpoint = refine(
  struct<Omit<TaskEndpoint, 'addresses'> & { readonly addresses: unknown }>('endpoint', {
    networkId: id,
    mac: text(textMax),
    addresses: anything,
  }),
  (sent): readonly TaskEndpoint[] => {
    const mac = hostMac(sent.mac)
    if (mac === undefined) return []
    return [{ ...sent, mac, addresses: endpointAddresses(sent.addresses, 'addresses') }]
  },
)

const listeningPorts = list(portNumber, limits.listeningPortsMax, 'port')

const storagePath = shown(storagePathCharactersMax)
const taskStorage = struct<TaskStorage>('storage', {
  localBinds: list(storagePath, storagePathsMax),
  anonymous: list(
    struct<AnonymousVolume>('anonymous', { name: shown(nameMax), target: storagePath }),
    storagePathsMax,
  ),
  replicaPaths: optional(list(storagePath, storagePathsMax)),
})

const imageDownload = struct<ImageDownload>('download', {
  source: shown(textMax),
  sourceType: oneOf('registry', 'node'),
  doneBytes: count(),
  totalBytes: optional(count()),
  isTotalPartial: optional(flag),
  bytesPerSecond: count(),
  isStalled: optional(flag),
})

const taskStatus = struct<TaskStatus>('status', {
  state: oneOf(...taskStates),
  atMs: timeMs,
  message: shown(longTextMax),
  error: optional(shown(longTextMax)),
  // A cause that only a newer worker knows is dropped, so that the failure counts as an ordinary one.
  cause: optional(refine(text(nameMax), (word) => failureCauses.find((cause) => cause === word))),
  failedCheck: optional(
    struct<FailedCheck>('failedCheck', {
      exitCode: count(Number.MIN_SAFE_INTEGER),
      output: shown(limits.checkOutputCharactersMax),
    }),
  ),
  download: optional(imageDownload),
  container: optional(container),
  runningSinceMs: optional(timeMs),
  ports: optional(list(portConfig, itemsMax)),
  addresses: optional(ipAddresses(64)),
  endpoints: optional(refine(list(endpoint, itemsMax), (endpoints) => endpoints.flat())),
  listening: optional(
    struct<Listening>('listening', { ports: listeningPorts, loopbackPorts: listeningPorts }),
  ),
  portCheck: optional(readPortCheck),
  storage: optional(taskStorage),
  hasBeenHealthy: optional(flag),
})

const taskReports = list(struct<TaskReport>('report', { id, status: taskStatus }), reportsMax)

const volumeName = text(limits.volumeNameCharactersMax)
const volumeNames = list(volumeName, limits.volumesPerNodeMax, 'name')
const presentVolume = struct<PresentVolume>('present', {
  name: volumeName,
  createdAtMs: optional(timeMs),
  ownLabel: optional(text(ownLabelCharactersMax)),
})

const nodeVolumes = struct<NodeVolumes>('volumes', {
  names: volumeNames,
  present: optional(list(presentVolume, limits.volumesPerNodeMax)),
  remote: optional(volumeNames),
  data: optional(list(readDataReport, limits.volumesPerNodeMax)),
})

const clockReading = struct<ClockReading>('clock', {
  wallMs: timeMs,
  isSynchronized: optional(flag),
})

export const readSessionOpen = struct<SessionOpen>('session.open', {
  session: text(nameMax),
  incarnation: text(nameMax),
  description: refine(nodeDescription, checkSize),
  address: shown(textMax),
  reports: taskReports,
  volumes: optional(nodeVolumes),
  trustedKey: optional(bytes(32)),
  tableIndex: count(),
  fault: optional(shown(sentenceMax)),
  sentAtMs: timeMs,
  clock: optional(clockReading),
  epoch: optional(readEpoch),
  manager: optional(struct<SessionManager>('manager', { key: bytes(32), address: managerAddress })),
  startCpuMs: optional(count()),
  fleets: optional(list(shown(nameMax), limits.fleetsPerNodeMax)),
})

export const readSessionReport = struct<SessionReport>('session.report', {
  session: text(nameMax),
  reports: taskReports,
  volumes: optional(nodeVolumes),
  sentAtMs: timeMs,
  clock: optional(clockReading),
})

export const readWelcome = struct<SessionWelcome>('welcome', {
  heartbeatMs: count(1, 3_600_000),
  isQuorate: flag,
  table: bytes({ max: signedTableBytesMax }),
  epoch: readEpoch,
  keyMsMax: optional(count()),
  managerCertificate: optional(bytes({ max: certificateBytesMax })),
  certificate: optional(bytes({ max: certificateBytesMax })),
})

/**
 * The time by which a heartbeat was late. The value is negative if the heartbeat has waited at the
 * gateway node that relayed it.
 */
const lateMs = optional(count(Number.MIN_SAFE_INTEGER))

export const readHeartbeatReply = struct<HeartbeatReply>('pulse', {
  seq: count(),
  isQuorate: flag,
  lateMs,
})

const beat = struct<RelayedHeartbeats['beats'][number]>('beat', {
  nodeId: id,
  session: text(nameMax),
})

export const readRelayedHeartbeats = field('relay.beats', 'beats', list(beat, heartbeatsMax))

export const readRelayedHeartbeatReplies = struct<RelayedHeartbeatReplies>('relay.beats', {
  seqs: list(count(-1), heartbeatsMax, 'seq'),
  isQuorate: flag,
  lateMs,
})

const items = list(anything, 100_000)

/**
 * Only the outer structure is validated. The contents are trusted, because a manager has produced
 * the assignments.
 */
const assignments = trusted<Omit<Assignments, 'overlay' | 'mesh'> & Partial<Assignments>>(
  struct('assignments', {
    isComplete: flag,
    tasks: items,
    removed: items,
    files: items,
    removedFiles: items,
    overlay: optional(
      struct('overlay', {
        networks: items,
        removedNetworks: items,
        nodes: items,
        removedNodes: items,
      }),
    ),
    mesh: optional(struct('mesh', { services: items, removedServices: items, nodes: items })),
    sites: optional(struct('sites', { sites: items, removedSites: items, blocks: items })),
    floating: optional(ipAddresses(floatingAddressesMax)),
    outsideAddresses: optional(readOutsideAddresses),
    nodeDomain: optional(text(300)),
    labels: optional(readFields),
    keptStacks: optional(items),
    storage: optional(struct('storage', { groups: items, directories: items })),
    paths: optional(struct('paths', { paths: items, isAwaited: flag })),
  }),
)

export const readAssign = struct<SessionAssign>('session.assign', {
  session: text(textMax),
  seq: count(),
  assignments: refine(assignments, (sent) => ({
    ...sent,
    overlay: sent.overlay ?? noOverlayChange,
    mesh: sent.mesh ?? noMeshChange,
  })),
})
