// Reads the objects of a cluster from the responses of the Docker Engine API. The same code reads the
// Docker Swarm that is imported, and the Skep cluster that receives it.

import { type Cidr, containsIp, parseCidr } from '../base/address.ts'
import { CodedError } from '../base/error.ts'
import { asId, type ConfigId, type NodeId, type SecretId } from '../base/id.ts'
import { type JsonRecord, list, number, record, text, texts } from '../base/loose-json.ts'
import { parseAs } from '../base/schema.ts'
import { type NetworkSpec, vniOption } from '../object/network.ts'
import type { NodeSpec } from '../object/node.ts'
import type { ConfigSpec, SecretSpec } from '../object/secret.ts'
import type { OpenPort, ServiceSpec } from '../object/service.ts'
import { portJson } from '../spec/common-json.ts'
import type { ConstrainedNode } from '../spec/constraint.ts'
import { parseNetworkSpec } from '../spec/network-json.ts'
import { parseNodeSpec } from '../spec/node-json.ts'
import { withContainer, withNetworks } from '../spec/same-service.ts'
import { parseConfigSpec, parseSecretSpec } from '../spec/secret-json.ts'
import { parseServiceSpec } from '../spec/service-json.ts'
import { builtinPool } from '../spec/validate.ts'

/** The responses to GET /info, /nodes, /services, /tasks, /networks, /secrets and /configs. */
export type Responses = Readonly<
  Record<'info' | 'nodes' | 'services' | 'tasks' | 'networks' | 'secrets' | 'configs', unknown>
>

export interface Snapshot {
  readonly clusterId: string
  /** The node that has responded. */
  readonly nodeId: string
  /** The directory in which that node's engine keeps its data. */
  readonly engineDirectory: string
  /** The address ranges of automatic subnets, and the prefix length of such a subnet. */
  readonly pools: readonly Cidr[]
  readonly subnetPrefix: number
  /** The object ClusterInfo of the API, with the options of the ingress network as `Ingress`. */
  readonly settings: JsonRecord
  readonly nodes: readonly SeenNode[]
  readonly services: readonly SeenService[]
  /** The tasks that have had a container, with the running ones first, and then the newest. */
  readonly tasks: readonly SeenTask[]
  readonly networks: readonly SeenNetwork[]
  readonly secrets: readonly Seen<SecretSpec>[]
  readonly configs: readonly Seen<ConfigSpec>[]
}

export interface Seen<Spec> {
  readonly id: string
  readonly spec: Spec
}

export interface SeenNode extends ConstrainedNode {
  readonly spec: NodeSpec
  readonly hostname: string
  readonly isReady: boolean
  readonly hasDocker: boolean
  /** The version of Skep, which is empty for a node of the Swarm. */
  readonly agentVersion: string
}

/** The spec refers to networks, secrets and configs by name, so that both clusters can be compared. */
export interface SeenService extends Seen<ServiceSpec> {
  /** The reason why the spec could not be read. Only its name and labels are then valid. */
  readonly fault?: string
  readonly updateState: string
  /** The ports with the numbers that the cluster has assigned. */
  readonly ports: readonly OpenPort[]
}

export interface SeenTask {
  readonly serviceId: string
  readonly nodeId: string
  readonly slot: number
  readonly state: string
  readonly containerId: string
  readonly secrets: readonly SecretFile[]
}

/** The file in a task's container that holds a secret. */
export interface SecretFile {
  readonly name: string
  readonly containerId: string
  readonly path: string
  /** The file's owner, as UID:GID. Even root cannot read the file without its capabilities. */
  readonly user: string
}

/** The spec has only the subnets that a user chose, and `subnets` has all of them. */
export interface SeenNetwork extends Seen<NetworkSpec> {
  readonly subnets: readonly string[]
}

export function readSnapshot(responses: Responses): Snapshot {
  const records = (name: keyof Responses): readonly JsonRecord[] =>
    list(responses[name]).map(record)
  const tasks = records('tasks')
  const attached = tasks.flatMap((task) =>
    list(task['NetworksAttachments']).map((each) => at(each, 'Network')),
  )
  const swarm = at(responses.info, 'Swarm')
  const chosen = new Set(
    attached.flatMap((network) =>
      list(at(network, 'Spec', 'IPAMOptions')['Configs']).map((each) => record(each)['Subnet']),
    ),
  )
  const { DefaultAddrPool, SubnetSize } = at(swarm, 'Cluster')
  const pools = list(DefaultAddrPool ?? builtinPool).flatMap((each) => parseCidr(text(each)) ?? [])
  const subnetPrefix = number(SubnetSize) || 24
  // Only a network's tasks show for certain whether a user chose a subnet that could be automatic.
  const isChosen = (subnet: string): boolean => {
    const cidr = parseCidr(subnet)
    return (
      chosen.has(subnet) ||
      cidr?.prefix !== subnetPrefix ||
      !pools.some((pool) => containsIp(pool, cidr.ip))
    )
  }
  const names = new Map(records('networks').map(({ Id, Name }) => [Id, text(Name)]))
  const ingress = records('networks').find(({ Ingress }) => Ingress === true)
  const { [vniOption]: _, ...Ingress } = at(ingress, 'Options')
  return {
    clusterId: text(at(swarm, 'Cluster')['ID']),
    nodeId: text(swarm['NodeID']),
    engineDirectory: text(at(responses.info)['DockerRootDir']),
    pools,
    subnetPrefix,
    settings: { ...at(swarm, 'Cluster'), Ingress },
    nodes: records('nodes').map(readNode),
    services: records('services')
      .map((each) => readService(each, (id) => names.get(id)))
      .toSorted((a, b) => (a.spec.name < b.spec.name ? -1 : 1)),
    tasks: tasks
      .toSorted((a, b) => (createdAt(a) < createdAt(b) ? 1 : -1))
      .map(readTask)
      .filter(({ containerId, state }) => containerId !== '' && startedStates.includes(state))
      .toSorted((a, b) => Number(isRunning(b)) - Number(isRunning(a))),
    networks: records('networks')
      .filter(({ Scope, Ingress }) => Scope === 'swarm' && Ingress !== true)
      .map((each) => readNetwork(each, isChosen)),
    secrets: records('secrets').map(({ ID, Spec }) => ({
      id: text(ID),
      spec: parseSecretSpec(Spec),
    })),
    configs: records('configs').map(({ ID, Spec }) => ({
      id: text(ID),
      spec: parseConfigSpec(Spec),
    })),
  }
}

const startedStates = ['starting', 'running', 'complete', 'failed', 'shutdown', 'orphaned']

/** A task with a health check is `starting` until the check passes. */
export function isRunning({ state }: SeenTask): boolean {
  return state === 'running' || state === 'starting'
}

/** Sets the ID of each secret and config that the spec mounts. */
export function withFileIds(
  spec: ServiceSpec,
  idOf: (kind: 'secret' | 'config', name: string) => string,
): ServiceSpec {
  const { secrets = [], configs = [] } = spec.task.container
  return withContainer(spec, {
    secrets: secrets.map((each) => ({
      ...each,
      secretId: asId<SecretId>(idOf('secret', each.secretName)),
    })),
    configs: configs.map((each) => ({
      ...each,
      configId: asId<ConfigId>(idOf('config', each.configName)),
    })),
  })
}

function at(value: unknown, ...path: readonly string[]): JsonRecord {
  return path.reduce((outer, key) => record(outer[key]), record(value))
}

/** Returns a time that sorts as text. Docker's times are in UTC, with fractions of any length. */
function createdAt(json: JsonRecord): string {
  return text(json['CreatedAt']).replace('Z', '')
}

function readNode(json: JsonRecord): SeenNode {
  const hostname = text(at(json, 'Description')['Hostname'])
  const { Architecture, OS } = at(json, 'Description', 'Platform')
  const { EngineVersion, Labels } = at(json, 'Description', 'Engine')
  const { State, Addr } = at(json, 'Status')
  return {
    id: asId<NodeId>(text(json['ID'])),
    spec: parseNodeSpec(json['Spec']),
    description: {
      hostname,
      platform: { architecture: text(Architecture), os: text(OS) },
      engine: { version: text(EngineVersion), labels: texts(Labels), plugins: [] },
    },
    status: { address: text(Addr) },
    hostname,
    isReady: State === 'ready',
    agentVersion: text(at(json, 'Agent')['Version']),
    // The built-in runtime reports the agent's version as its own.
    hasDocker: EngineVersion !== at(json, 'Agent')['Version'],
  }
}

function readService(
  json: JsonRecord,
  networkName: (id: string) => string | undefined,
): SeenService {
  const id = text(json['ID'])
  const updateState = text(at(json, 'UpdateStatus')['State'])
  const ports = list(at(json, 'Endpoint')['Ports']).map((each) => parseAs(portJson, each))
  try {
    const { hasOwnNetworks: _, ...parsed } = parseServiceSpec(json['Spec'])
    const spec = withFileIds(withNetworks(parsed, networkName), (_kind, name) => name)
    return { id, spec, updateState, ports }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    const { Name, Labels } = at(json, 'Spec')
    const spec = parseServiceSpec({ Name, Labels, TaskTemplate: { ContainerSpec: {} } })
    return { id, spec, fault: error.message, updateState, ports }
  }
}

function readTask(json: JsonRecord): SeenTask {
  const containerId = text(at(json, 'Status', 'ContainerStatus')['ContainerID'])
  return {
    serviceId: text(json['ServiceID']),
    nodeId: text(json['NodeID']),
    slot: number(json['Slot']),
    state: text(at(json, 'Status')['State']),
    containerId,
    secrets: list(at(json, 'Spec', 'ContainerSpec')['Secrets']).map((each) => {
      const { Name: file = '', UID, GID } = texts(at(each, 'File'))
      const path = file.startsWith('/') ? file : `/run/secrets/${file}`
      return {
        name: text(record(each)['SecretName']),
        containerId,
        path,
        user: `${UID || 0}:${GID || 0}`,
      }
    }),
  }
}

function readNetwork(json: JsonRecord, isChosen: (subnet: string) => boolean): SeenNetwork {
  const { [vniOption]: _, ...Options } = texts(json['Options'])
  const pools = list(at(json, 'IPAM')['Config']).map(record)
  const IPAM = { ...at(json, 'IPAM'), Config: pools.filter(({ Subnet }) => isChosen(text(Subnet))) }
  const ConfigFrom = at(json, 'ConfigFrom')
  const { Name, Driver, Labels, Internal, Attachable, EnableIPv6 } = json
  return {
    id: text(json['Id']),
    spec: parseNetworkSpec({
      Name,
      Driver,
      Labels,
      Internal,
      Attachable,
      // A node that runs the network shows the settings of its own configuration-only network.
      ...(ConfigFrom['Network'] && Driver !== 'overlay'
        ? { ConfigFrom }
        : { EnableIPv6, IPAM, Options }),
    }),
    subnets: pools.map(({ Subnet }) => text(Subnet)),
  }
}
