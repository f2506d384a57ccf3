// Converts nodes to and from the Docker Engine API's JSON (NodeSpec and Node).

import {
  always,
  type Codec,
  labels,
  object,
  parseAs,
  string,
  unlessZero,
  word,
} from '../base/schema.ts'
import {
  featurePluginType,
  type ManagerStatus,
  type Node,
  type NodeDescription,
  type NodeSpec,
  type UnavailablePort,
} from '../object/node.ts'
import { compact, formatMeta, genericResourceJson } from './common-json.ts'
import { isTrusted } from './constraint.ts'

const roleWord = word(['worker', 'manager'], {
  isFolded: true,
  refuse: (text) => `invalid Role: "${text}"`,
})
const availabilityWord = word(['active', 'pause', 'drain'], {
  isFolded: true,
  refuse: (text) => `invalid Availability: "${text}"`,
})

/**
 * The codec for a node spec. Role and availability have no defaults, so an update that omits them
 * is rejected.
 */
export const nodeSpecJson: Codec<NodeSpec> = object<NodeSpec>({
  name: unlessZero('Name', string),
  labels: always('Labels', labels, {}),
  role: {
    name: 'Role',
    parse: (value, path) => roleWord.parse(value ?? '', path),
    format: (role) => role,
  },
  availability: {
    name: 'Availability',
    parse: (value, path) => availabilityWord.parse(value ?? '', path),
    format: (availability) => availability,
  },
})

/** Parses the body of POST /nodes/{id}/update. Throws `bad-request`. */
export function parseNodeSpec(body: unknown): NodeSpec {
  return parseAs(nodeSpecJson, body, { name: 'Spec' })
}

/**
 * The cluster's root of trust, as API clients see it in the TLSInfo field. Binary values are
 * base64-encoded.
 */
export interface TlsInfo {
  readonly trustRoot: string
  readonly issuerSubject: string
  readonly issuerPublicKey: string
}

/** The information that formatNode needs in addition to the node object. */
export interface NodeExtras {
  /** The node's status in Raft. Present only for managers. */
  readonly manager?: ManagerStatus
  readonly tls?: TlsInfo
}

/** Formats the response to GET /nodes/{id}. */
export function formatNode(node: Node, extras: NodeExtras = {}): unknown {
  const { state, message, address } = node.status
  return compact({
    ...formatMeta(node),
    Spec: nodeSpecJson.format(node.spec),
    Description: formatDescription(node.description, extras.tls),
    Status: compact({ State: state, Message: message, Addr: address }),
    ManagerStatus: extras.manager === undefined ? undefined : formatManager(extras.manager),
    Agent: node.description === undefined ? undefined : formatAgent(node.description),
    Machine: node.description && formatMachine(node.description),
    IsUntrusted: !isTrusted(node) || undefined,
    DeafPorts: node.description?.deafPorts?.map(formatDeafPort),
  })
}

/** Formats what tells boxes from one disk image apart. This is a Skep extension to the API. */
function formatMachine({ publicAddress, hardwareId, isTunneled }: NodeDescription): unknown {
  return compact({ PublicAddr: publicAddress, HardwareID: hardwareId, UsesHTTPS: isTunneled })
}

/** Formats the agent's version, which is a Skep extension to the API. */
function formatAgent({ agentVersion, agentCommit }: NodeDescription): unknown {
  return compact({ Version: agentVersion, Commit: agentCommit })
}

/**
 * Formats a published port on which the node cannot listen. This is a Skep extension to the API.
 */
function formatDeafPort({ port, protocol, service, reason }: UnavailablePort): unknown {
  return { Port: port, Protocol: protocol, Service: service, Reason: reason }
}

/** Docker's clients take `reachable` for a vote. IsNonVoter is a Skep extension to the API. */
function formatManager({ isLeader, isVoter, reachability, address }: ManagerStatus): unknown {
  return compact({
    Leader: isLeader || undefined,
    Reachability: reachability === 'reachable' && !isVoter ? 'unknown' : reachability,
    IsNonVoter: !isVoter || undefined,
    Addr: address,
  })
}

function formatDescription(description: NodeDescription | undefined, tls?: TlsInfo): unknown {
  const tlsInfo = tls === undefined ? {} : formatTls(tls)
  if (description === undefined)
    return { Platform: {}, Resources: {}, Engine: {}, TLSInfo: tlsInfo }
  const { hostname, platform, resources, engine } = description
  const plugins = engine.plugins.filter(({ type }) => type !== featurePluginType)
  return {
    Hostname: hostname,
    Platform: { Architecture: platform.architecture, OS: platform.os },
    Resources: compact({
      NanoCPUs: resources.nanoCpus,
      MemoryBytes: resources.memoryBytes,
      GenericResources:
        resources.generic.length === 0
          ? undefined
          : resources.generic.map(genericResourceJson.format),
    }),
    Engine: compact({
      EngineVersion: engine.version,
      Labels: Object.keys(engine.labels).length === 0 ? undefined : labels.format(engine.labels),
      Plugins:
        plugins.length === 0
          ? undefined
          : plugins.map(({ type, name }) => ({ Type: type, Name: name })),
    }),
    TLSInfo: tlsInfo,
  }
}

/** Formats the TLSInfo field of a node or the cluster. */
export function formatTls(tls: TlsInfo): unknown {
  return {
    TrustRoot: tls.trustRoot,
    CertIssuerSubject: tls.issuerSubject,
    CertIssuerPublicKey: tls.issuerPublicKey,
  }
}
