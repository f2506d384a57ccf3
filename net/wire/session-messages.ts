// A worker's session with the managers, on the wire: its opening with what the node is and the state of its tasks,
// reports, and what the managers answer. A worker may be anybody who had a token once: each field is checked here,
// before core sees it. What of it counts is decided in core/command/node-restriction.ts.
//
// What no agent ever sends is refused by the name of its field. What an honest one may have found on its machine
// (texts of an engine, addresses) is cut, cleaned or left out.
//
//   worker                                     manager
//     | -- session.open: description, tasks --> |   request; the answer is the welcome
//     | <- session.assign: seq 1, everything -- |   message; then differences, seq 2, 3, ...
//     | -- session.beat ----------------------> |   request; the answer has the last seq
//     | -- session.report --------------------> |   message
//     | <- session.table ---------------------- |   message: whom to trust
//     | <- session.moved ---------------------- |   message: the leader has changed, open again
//     | -- session.leave ---------------------> |   request: for good

import { formatIp, hostMac, parseIp, parseNodeAddress } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NetworkId, NodeId, TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { estimateSize } from '../../core/base/size.ts'
import { shownText } from '../../core/base/text.ts'
import { type MeshChange, noMeshChange } from '../../core/dispatch/mesh.ts'
import { noOverlayChange, type OverlayChange } from '../../core/dispatch/overlay.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import {
  type Finding,
  type FullDisk,
  type GenericResource,
  type NetworkDescription,
  type NodeDescription,
  type UnavailablePort,
  unavailablePortsMax,
} from '../../core/object/node.ts'
import type { PortConfig } from '../../core/object/service.ts'
import {
  type ContainerStatus,
  type Listening,
  type TaskEndpoint,
  type TaskReport,
  type TaskStatus,
  taskStates,
} from '../../core/object/task.ts'
import type { NodeVolumes, PresentVolume } from '../../core/object/volume.ts'
import type { Epoch } from '../../core/raft/types.ts'
import {
  type Fields,
  readBytes,
  readCount,
  readFields,
  readFlag,
  readId,
  readList,
  readOptional,
  readShown,
  readText,
  readTimeMs,
  readWord,
} from './check.ts'
import { readEpoch } from './raft-messages.ts'

/** A table of members, with its signature. */
export const signedTableBytesMax = 8 * 1024 * 1024

/** Sent by a node when its session opens. */
export interface SessionOpen {
  /** Of this session alone, drawn by the node. */
  readonly session: string
  /** Of this start of the agent. */
  readonly incarnation: string
  readonly description: NodeDescription
  /** Without port. */
  readonly address: string
  readonly reports: readonly TaskReport[]
  /** The named volumes that it has; absent: it does not know them yet, or is an older agent. */
  readonly volumes?: NodeVolumes
  /** The cluster's key that its certificate is signed with: an old one brings a new certificate. */
  readonly trustedKey?: Uint8Array
  /** Index of the table of members that it has. */
  readonly tableIndex: number
  /** Why it can run nothing at present; absent on a node that is well. */
  readonly fault?: string
  /** By the node's clock, which may be years off. */
  readonly sentAtMs: number
  /** The cluster's epoch that the node has followed so far, if it knows one. */
  readonly epoch?: Epoch
  /** Given by a node that is, or is to be, a manager. */
  readonly manager?: { readonly key: Uint8Array; readonly address: string }
  /** CPU time that the agent has needed to start: how slow the machine is, whatever else it does. */
  readonly startCpuMs?: number
}

/** What became of its tasks since. */
export interface SessionReport {
  readonly session: string
  readonly reports: readonly TaskReport[]
  /** All that it has, where that has changed. */
  readonly volumes?: NodeVolumes
  /** By the node's clock. */
  readonly sentAtMs: number
}

/** The answer to an opening. */
export interface SessionWelcome {
  /** How often to send a heartbeat. */
  readonly heartbeatMs: number
  /** The leader speaks for the cluster: what may run on a lease may do so from now on. */
  readonly isQuorate: boolean
  /** The signed table of members; empty if the node has it. */
  readonly table: Uint8Array
  readonly epoch: Epoch
  /** A node changes its keys before they are so old; absent: it keeps them. */
  readonly keyMsMax?: number
  /** The certificate for the manager's key that was named. */
  readonly managerCertificate?: Uint8Array
  /** The same for its key as a worker, if the one that it has is signed with an old key. */
  readonly certificate?: Uint8Array
}

/** The answer to a heartbeat. */
export interface HeartbeatReply {
  /** Of the last assignment that was sent. */
  readonly seq: number
  /** As in the welcome. */
  readonly isQuorate: boolean
  /** How long after its slot it came (core/dispatch/heartbeat-slot.ts); older managers have none. */
  readonly lateMs?: number | undefined
}

/** Numbered from 1 in each session, so that a lost one is noticed. */
export interface SessionAssign {
  readonly session: string
  readonly seq: number
  readonly assignments: Assignments
}

/** Of a session, and of a start of an agent: random digits. */
const nameMax = 64
const textMax = 256
/** A sentence of ours, with a path or a text of the kernel in it. */
const sentenceMax = 1_024
/** What an engine says when a container cannot start. */
const longTextMax = 8 * 1024
const certificateBytesMax = 8 * 1024
const reportsMax = 20_000
const itemsMax = 1_000
const labelKeyMax = 1_024
/** Where a node is: more would not make it easier to find. */
const hostsMax = 16
/** The description of a node is kept by every manager: some kB on most. */
const descriptionBytesMax = 256 * 1024
const pidMax = 2 ** 31 - 1
const exitCodes = { min: -(2 ** 31), max: 2 ** 32 - 1 }
/** The managers keep the widest; a node that is a router is not turned away. */
const routesMax = 50_000
/** There is one for each release that stores something new, at most. */
const levelMax = 10_000
/** Heartbeats that a gateway relays at once. */
export const heartbeatsMax = 20_000

/** Reads an opening. Throws bad-request. */
export function readSessionOpen(value: unknown): SessionOpen {
  const fields = readFields(value, 'session.open')
  const manager = readOptional(fields, 'manager', () => readManager(fields['manager']))
  const trustedKey = readOptional(fields, 'trustedKey', () => readBytes(fields, 'trustedKey', 32))
  const fault = readOptional(fields, 'fault', () => readShown(fields, 'fault', sentenceMax))
  const epoch = readOptional(fields, 'epoch', () => readEpoch(fields['epoch']))
  const startCpuMs = readOptional(fields, 'startCpuMs', () => readCount(fields, 'startCpuMs'))
  return {
    session: readText(fields, 'session', nameMax),
    incarnation: readText(fields, 'incarnation', nameMax),
    description: readDescription(fields['description']),
    address: readShown(fields, 'address', textMax),
    reports: readReports(fields),
    ...readVolumes(fields),
    ...defined({ trustedKey }),
    tableIndex: readCount(fields, 'tableIndex'),
    ...defined({ fault }),
    sentAtMs: readTimeMs(fields, 'sentAtMs'),
    ...defined({ epoch, manager, startCpuMs }),
  }
}

function readReports(fields: Fields): readonly TaskReport[] {
  return readList(fields, 'reports', { max: reportsMax, item: readReport })
}

function readVolumes(fields: Fields): { readonly volumes?: NodeVolumes } {
  if (fields['volumes'] === undefined) return {}
  const volumes = readFields(fields['volumes'], 'volumes')
  const item = (name: unknown): string => readText({ name }, 'name', limits.volumeNameCharactersMax)
  const read = (field: string): readonly string[] =>
    readList(volumes, field, { max: limits.volumesPerNodeMax, item })
  const remote = readOptional(volumes, 'remote', () => read('remote'))
  const present = readOptional(volumes, 'present', () =>
    readList(volumes, 'present', { max: limits.volumesPerNodeMax, item: readPresentVolume }),
  )
  return {
    volumes: {
      names: read('names'),
      ...defined({ present, remote }),
    },
  }
}

function readPresentVolume(value: unknown): PresentVolume {
  const fields = readFields(value, 'present')
  const createdAtMs = readOptional(fields, 'createdAtMs', () => readTimeMs(fields, 'createdAtMs'))
  return {
    name: readText(fields, 'name', limits.volumeNameCharactersMax),
    ...defined({ createdAtMs }),
  }
}

/** Reads a report. Throws bad-request. */
export function readSessionReport(value: unknown): SessionReport {
  const fields = readFields(value, 'session.report')
  return {
    session: readText(fields, 'session', nameMax),
    reports: readReports(fields),
    ...readVolumes(fields),
    sentAtMs: readTimeMs(fields, 'sentAtMs'),
  }
}

/** Reads a welcome. */
export function readWelcome(value: unknown): SessionWelcome {
  const fields = readFields(value, 'welcome')
  const managerCertificate = readOptional(fields, 'managerCertificate', () =>
    readBytes(fields, 'managerCertificate', { max: certificateBytesMax }),
  )
  const certificate = readOptional(fields, 'certificate', () =>
    readBytes(fields, 'certificate', { max: certificateBytesMax }),
  )
  const keyMsMax = readOptional(fields, 'keyMsMax', () => readCount(fields, 'keyMsMax'))
  return {
    heartbeatMs: readCount(fields, 'heartbeatMs', { min: 1, max: 3_600_000 }),
    isQuorate: readFlag(fields, 'isQuorate'),
    table: readBytes(fields, 'table', { max: signedTableBytesMax }),
    epoch: readEpoch(fields['epoch']),
    ...defined({ keyMsMax, managerCertificate, certificate }),
  }
}

/** Reads the answer to a heartbeat. */
export function readHeartbeatReply(value: unknown): HeartbeatReply {
  const fields = readFields(value, 'pulse')
  return {
    seq: readCount(fields, 'seq'),
    isQuorate: readFlag(fields, 'isQuorate'),
    lateMs: readLateMs(fields),
  }
}

/** Less than 0 for one that has waited at its gateway. */
function readLateMs(fields: Fields): number | undefined {
  if (fields['lateMs'] === undefined) return undefined
  return readCount(fields, 'lateMs', { min: -(2 ** 53 - 1), max: 2 ** 53 - 1 })
}

/** A gateway's heartbeats of several nodes, with each one's session. */
export interface RelayedHeartbeats {
  readonly beats: readonly { readonly nodeId: NodeId; readonly session: string }[]
}

export function readRelayedHeartbeats(value: unknown): RelayedHeartbeats['beats'] {
  return readList(readFields(value, 'relay.beats'), 'beats', {
    max: heartbeatsMax,
    item: (item) => {
      const fields = readFields(item, 'beat')
      return { nodeId: readNodeId(fields, 'nodeId'), session: readText(fields, 'session', nameMax) }
    },
  })
}

/** The leader's answer: a seq for each of them, in order; -1 for a session that it does not know. */
export interface RelayedHeartbeatReplies extends Omit<HeartbeatReply, 'seq'> {
  readonly seqs: readonly number[]
}

export function readRelayedHeartbeatReplies(value: unknown): RelayedHeartbeatReplies {
  const fields = readFields(value, 'relay.beats')
  const item = (seq: unknown): number => readCount({ seq }, 'seq', { min: -1, max: 2 ** 53 - 1 })
  return {
    seqs: readList(fields, 'seqs', { max: heartbeatsMax, item }),
    isQuorate: readFlag(fields, 'isQuorate'),
    lateMs: readLateMs(fields),
  }
}

/** Reads assignments: the outer form only, for a manager has made them. */
export function readAssign(value: unknown): SessionAssign {
  const fields = readFields(value, 'session.assign')
  const assignments = readFields(fields['assignments'], 'assignments')
  readFlag(assignments, 'isComplete')
  for (const name of ['tasks', 'removed', 'files', 'removedFiles']) {
    readList(assignments, name, { max: 100_000, item: (item) => item })
  }
  const overlay = readOptional(assignments, 'overlay', () => {
    const change = readFields(assignments['overlay'], 'overlay')
    for (const name of ['networks', 'removedNetworks', 'nodes', 'removedNodes']) {
      readList(change, name, { max: 100_000, item: (item) => item })
    }
    return change as unknown as OverlayChange
  })
  const mesh = readOptional(assignments, 'mesh', () => {
    const change = readFields(assignments['mesh'], 'mesh')
    for (const name of ['services', 'removedServices', 'nodes']) {
      readList(change, name, { max: 100_000, item: (item) => item })
    }
    return change as unknown as MeshChange
  })
  readOptional(assignments, 'sites', () => {
    const change = readFields(assignments['sites'], 'sites')
    for (const name of ['sites', 'removedSites', 'blocks']) {
      readList(change, name, { max: 100_000, item: (item) => item })
    }
  })
  return {
    session: readText(fields, 'session', textMax),
    seq: readCount(fields, 'seq'),
    assignments: {
      ...(assignments as unknown as Assignments),
      overlay: overlay ?? noOverlayChange,
      mesh: mesh ?? noMeshChange,
    },
  }
}

/** Reads a node's id. */
export function readNodeId(fields: Fields, name: string): NodeId {
  return readId<NodeId>(fields, name)
}

function readManager(value: unknown): { readonly key: Uint8Array; readonly address: string } {
  const fields = readFields(value, 'manager')
  const [key, address] = [readBytes(fields, 'key', 32), readText(fields, 'address', 300)]
  if (parseNodeAddress(address) !== undefined) return { key, address }
  throw new CodedError('bad-request', `field address is ${address}, must be HOST:PORT`)
}

function readDescription(value: unknown): NodeDescription {
  const fields = readFields(value, 'description')
  const platform = readFields(fields['platform'], 'platform')
  const resources = readFields(fields['resources'], 'resources')
  const engine = readFields(fields['engine'], 'engine')
  const network = readOptional(fields, 'network', () => readNodeNetwork(fields['network']))
  const listenPort = readOptional(fields, 'listenPort', () =>
    readCount(fields, 'listenPort', { min: 1, max: 65_535 }),
  )
  const deafPorts = readOptional(fields, 'deafPorts', () =>
    readList(fields, 'deafPorts', { max: unavailablePortsMax, item: readDeafPort }),
  )
  const fullDisk = readOptional(fields, 'fullDisk', () => readFullDisk(fields['fullDisk']))
  const findings = readOptional(fields, 'findings', () =>
    readList(fields, 'findings', { max: limits.findingsMax, item: readFinding }),
  )
  const agentCommit = readOptional(fields, 'agentCommit', () =>
    readShown(fields, 'agentCommit', textMax),
  )
  const stateLevel = readOptional(fields, 'stateLevel', () => readLevel(fields))
  const description: NodeDescription = {
    hostname: readShown(fields, 'hostname', textMax),
    platform: {
      architecture: readShown(platform, 'architecture', nameMax),
      os: readShown(platform, 'os', nameMax),
    },
    resources: {
      nanoCpus: readCount(resources, 'nanoCpus'),
      memoryBytes: readCount(resources, 'memoryBytes'),
      generic: readList(resources, 'generic', { max: itemsMax, item: readGeneric }),
    },
    engine: {
      version: readShown(engine, 'version', textMax),
      labels: readLabels(engine['labels']),
      plugins: readList(engine, 'plugins', {
        max: itemsMax,
        item: (item) => {
          const plugin = readFields(item, 'plugin')
          return {
            type: readShown(plugin, 'type', textMax),
            name: readShown(plugin, 'name', textMax),
          }
        },
      }),
    },
    runtime: readWord(fields, 'runtime', ['docker', 'embedded']),
    agentVersion: readShown(fields, 'agentVersion', textMax),
    ...defined({ agentCommit, stateLevel, listenPort, deafPorts, fullDisk, findings }),
  }
  const sizeBytes = estimateSize(description)
  if (sizeBytes > descriptionBytesMax) {
    const text = `the description of the node has ${sizeBytes} bytes, at most ${descriptionBytesMax} are allowed: give its engine fewer or shorter labels`
    throw new CodedError('bad-request', text)
  }
  // Routes may be many, and are few when they are kept.
  return network === undefined ? description : { ...description, network }
}

/** Reads the highest state level that an agent knows. */
export function readLevel(fields: Fields): number {
  return readCount(fields, 'stateLevel', { min: 1, max: levelMax })
}

function readFullDisk(value: unknown): FullDisk {
  const fields = readFields(value, 'fullDisk')
  const percent = readCount(fields, 'percent', { min: 0, max: 100 })
  return { percent, freeBytes: readCount(fields, 'freeBytes') }
}

function readFinding(value: unknown): Finding {
  const fields = readFields(value, 'finding')
  return {
    level: readWord(fields, 'level', ['fault', 'limit']),
    text: readShown(fields, 'text', sentenceMax),
    remedy: readShown(fields, 'remedy', sentenceMax),
  }
}

function readDeafPort(value: unknown): UnavailablePort {
  const fields = readFields(value, 'port')
  return {
    port: readCount(fields, 'port', { min: 1, max: 65_535 }),
    protocol: readWord(fields, 'protocol', ['tcp', 'udp', 'sctp']),
    service: readShown(fields, 'service', textMax),
    reason: readShown(fields, 'reason', sentenceMax),
  }
}

function readNodeNetwork(value: unknown): NetworkDescription {
  const fields = readFields(value, 'network')
  const dataPathAddress = readOptional(fields, 'dataPathAddress', () =>
    readShown(fields, 'dataPathAddress', textMax),
  )
  return {
    addresses: readIps(fields, 'addresses', 64).slice(0, hostsMax),
    ...defined({ dataPathAddress }),
    routes: readList(fields, 'routes', {
      max: routesMax,
      item: (item) => {
        const route = readFields(item, 'route')
        return {
          destination: readShown(route, 'destination', nameMax),
          interface: readShown(route, 'interface', nameMax),
        }
      },
    }),
    port: readCount(fields, 'port', { min: 1, max: 65_535 }),
    hasAes: readFlag(fields, 'hasAes'),
    missing: readList(fields, 'missing', {
      max: 64,
      item: (item) => readShown({ item }, 'item', sentenceMax),
    }),
  }
}

/** IP addresses, written as all others are. */
function readIps(fields: Fields, name: string, countMax: number): readonly string[] {
  const item = (each: unknown): string => readText({ each }, 'each', textMax)
  return readList(fields, name, { max: countMax, item }).flatMap((text) => {
    const ip = parseIp(text)
    return ip === undefined ? [] : [formatIp(ip)]
  })
}

function readGeneric(value: unknown): GenericResource {
  const fields = readFields(value, 'generic resource')
  const kind = readShown(fields, 'kind', textMax)
  return readWord(fields, 'type', ['discrete', 'named']) === 'discrete'
    ? { type: 'discrete', kind, value: readCount(fields, 'value') }
    : { type: 'named', kind, value: readShown(fields, 'value', textMax) }
}

function readLabels(value: unknown): Readonly<Record<string, string>> {
  const fields = readFields(value, 'labels')
  const names = Object.keys(fields)
  if (names.length > itemsMax) {
    throw new CodedError('bad-request', `${names.length} labels, at most ${itemsMax} are allowed`)
  }
  return Object.fromEntries(
    names.map((name) => [shownText(name, labelKeyMax), readShown(fields, name, longTextMax)]),
  )
}

function readReport(value: unknown): TaskReport {
  const fields = readFields(value, 'report')
  return { id: readId<TaskId>(fields, 'id'), status: readStatus(fields['status']) }
}

function readStatus(value: unknown): TaskStatus {
  const fields = readFields(value, 'status')
  const optional = <K extends string, V>(
    name: K,
    read: () => V | undefined,
  ): { readonly [Key in K]?: V } => {
    const found = readOptional(fields, name, read)
    return (found === undefined ? {} : { [name]: found }) as { readonly [Key in K]?: V }
  }
  return {
    state: readWord(fields, 'state', taskStates),
    atMs: readTimeMs(fields, 'atMs'),
    message: readShown(fields, 'message', longTextMax),
    ...optional('error', () => readShown(fields, 'error', longTextMax)),
    ...optional('container', () => readContainer(fields['container'])),
    ...optional('runningSinceMs', () => readTimeMs(fields, 'runningSinceMs')),
    ...optional('ports', () => readList(fields, 'ports', { max: itemsMax, item: readPort })),
    ...optional('addresses', () => readIps(fields, 'addresses', 64)),
    ...optional('endpoints', () =>
      readList(fields, 'endpoints', { max: itemsMax, item: readEndpoint }).flat(),
    ),
    ...optional('listening', () => readListening(fields['listening'])),
  }
}

function readListening(value: unknown): Listening {
  const fields = readFields(value, 'listening')
  const item = (port: unknown): number => readCount({ port }, 'port', { min: 1, max: 65_535 })
  const read = (name: string): readonly number[] =>
    readList(fields, name, { max: limits.listeningPortsMax, item })
  return { ports: read('ports'), loopbackPorts: read('loopbackPorts') }
}

/** Undefined for an id that no engine gives: who looks for a container by another's name would find it. */
function readContainer(value: unknown): ContainerStatus | undefined {
  const fields = readFields(value, 'container')
  const container = {
    id: readText(fields, 'id', textMax),
    pid: readCount(fields, 'pid', { min: 0, max: pidMax }),
    exitCode: readCount(fields, 'exitCode', exitCodes),
  }
  return /^[0-9a-f]{64}$/.test(container.id) ? container : undefined
}

/** None for an endpoint without a MAC that a host can have: it goes by the one that it was given. */
function readEndpoint(value: unknown): readonly TaskEndpoint[] {
  const fields = readFields(value, 'endpoint')
  const networkId = readId<NetworkId>(fields, 'networkId')
  const mac = hostMac(readText(fields, 'mac', textMax))
  return mac === undefined ? [] : [{ networkId, mac, addresses: readIps(fields, 'addresses', 16) }]
}

function readPort(value: unknown): PortConfig {
  const fields = readFields(value, 'port')
  const bounds = { min: 0, max: 65_535 }
  const name = readOptional(fields, 'name', () => readShown(fields, 'name', textMax))
  const publishedPort = readOptional(fields, 'publishedPort', () =>
    readCount(fields, 'publishedPort', bounds),
  )
  return {
    ...defined({ name }),
    protocol: readWord(fields, 'protocol', ['tcp', 'udp', 'sctp']),
    targetPort: readCount(fields, 'targetPort', bounds),
    ...defined({ publishedPort }),
    publishMode: readWord(fields, 'publishMode', ['ingress', 'host']),
  }
}
