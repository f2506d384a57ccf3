// Lists everything that depends on the version of an agent, and how an agent announces it. Released
// agents depend on these encodings, so they never change. Code asks for a capability by its name,
// with `supports` for one node or with the functions of core/store/level.ts for the managers.
//
//   level       `description.stateLevel` is at least this number. Use it for what managers store.
//   plugin      The engine's plugins include a pseudo plugin with the row's name. Use it for what a
//               node does, because a released manager would drop a new field of the description.
//   handshake   The hello message of a connection has this feature. Use it for wire formats.
//   field       The description has this field. Do not add such rows.
//   flag        This field of the description is true. Do not add such rows.

import { featurePluginType, type Node, type NodeDescription } from './node.ts'
import { levelOfKind } from './object.ts'

/** `subject` completes the refusal "not all managers support ...". */
const level = (level: number, subject: string) => ({ type: 'level', level, subject }) as const
const plugin = { type: 'plugin' } as const
const handshake = (feature: string) => ({ type: 'handshake', feature }) as const
const field = (field: keyof NodeDescription) => ({ type: 'field', field }) as const
const flag = (field: keyof NodeDescription) => ({ type: 'flag', field }) as const

export const agentCapabilities = {
  /** An older agent treats a schedule with a named time zone as corrupt. */
  'time-zones': level(2, 'named time zones'),
  /** Nodes report their volumes, and managers record the locations. */
  'volume-tracking': level(levelOfKind.volume, 'the tracking of volumes'),
  /** An older leader would reject every change of the settings because of the name's label. */
  'cluster-name': level(3, 'the label skep.name'),
  /** The agent serves host names, and accepts requests that other nodes forward to its tasks. */
  domains: level(levelOfKind.certificate, 'host names'),
  /** The agent keeps the access logs of the built-in proxy. */
  'access-logs': level(4, 'access logs'),
  /** An older leader would drop the routes of a service with `skep.host.https=acme`. */
  'acme-mode': level(4, 'the value acme'),
  /** An older leader would ignore the contact address, the private names and the trusted roots. */
  'acme-options': level(4, 'these ACME options'),
  'age-keys': level(levelOfKind.stack, 'encrypted secrets'),
  'audit-trail': level(levelOfKind.audit, 'the audit trail'),
  /** An older leader would demand grants for default hostnames and `restart` in `depends_on`. */
  'compose-lifecycle': level(5, 'default hostnames and the restart of dependent services'),
  /** An older leader would not understand the label, and would stop serving the service's routes. */
  'dns-challenge': level(4, 'the DNS challenge'),
  /** Managers distribute floating addresses. Nodes need `floating-holder`. */
  'floating-addresses': level(4, 'floating addresses'),
  /** The agent moves a database from an anonymous volume into a named volume at the same path. */
  'inherited-data': level(5, 'the move of data from anonymous volumes'),
  /** The agent applies all fields of `Middleware`. An older agent applies only `basicAuth`. */
  middleware: level(4, 'this proxy feature'),
  /** The agent keeps a VOLUME path in the named volume above it. */
  'nested-volumes': level(4, 'nested volumes'),
  /** An older leader would not serve the route. */
  'node-domain': level(6, 'a domain for nodes'),
  /** An older leader would ignore a node's `backupName`, and an older node lists no tags of backups. */
  'node-replacement': level(5, 'the replacement of nodes'),
  /** An older leader would connect the nodes' networks and ports (node-scope.ts). */
  'node-scope': level(5, 'networks and ports that stay on one node'),
  /** An older leader would start the added service on all nodes. */
  'pilot-additions': level(6, 'pilots that add a service'),
  /** An older leader would give a pilot's revision to all nodes. */
  pilots: level(5, 'pilots'),
  /** An older leader would neither reissue certificates nor reject those of a replaced root. */
  'root-rotation': level(4, 'the rotation of the root certificate'),
  /** An older leader would send the server's credentials to all nodes. */
  'served-stores': level(6, 'SKEP_NODE for S3 and SFTP'),
  'slack-alerts': level(4, 'Slack alerts'),
  /** Managers keep the records. A leader that does not know the commands rejects them. */
  'stack-revisions': level(levelOfKind.stack, 'the revisions of stacks'),
  'state-backups': level(levelOfKind['volume-group'], 'scheduled backups of the cluster state'),
  /** Nodes report the local data of their tasks, and managers store the reports. */
  'storage-reports': level(4, 'the reports of local data'),
  /** An older leader would send everything to all nodes, and an older node accepts mesh clients from any node. */
  'trusted-nodes': level(6, 'trusted nodes'),
  /** An older leader would update a box at any time of day. */
  'update-windows': level(6, 'update windows'),
  /** Managers store the progress of an upgrade. Nodes need `self-upgrade`. */
  'upgrade-records': level(levelOfKind.upgrade, '"agent upgrade"'),
  'volume-groups': level(levelOfKind['volume-group'], 'copies and backups of volumes'),

  // These rows stand for service labels. An older leader would ignore such a label when it places
  // tasks, and would reject every update of the service.
  'address-label': level(4, 'fixed addresses'),
  'hardware-labels': level(4, 'CDI devices and device rules'),
  'name-labels': level(4, 'links and domain names of containers'),
  'namespace-labels': level(4, 'shared namespaces'),
  'node-env-label': level(5, 'variables from node labels'),
  'node-secret-label': level(6, 'secrets that a node label selects'),
  'pin-label': level(4, 'pinned directories'),
  'ports-label': level(4, 'ports that are bound to an address'),
  'quoted-devices-label': level(5, 'device names with colons or commas'),
  'update-label': level(4, 'automatic image updates'),

  // core/schedule/features.ts says which runtimes announce these, and which tasks need them.
  /** The machine runs 32-bit programs, and the agent pulls the platform that a task names. */
  '32-bit-images': plugin,
  /** As the leader, the node can change the pool, and has the fallback of the default pool. */
  'address-pool': plugin,
  'cdi-devices': plugin,
  /** The node mounts the agent's socket in place of Docker's. */
  'cluster-socket': plugin,
  /** The node accepts a copy of a project's writable files. */
  'copied-files': plugin,
  /** The node checks the identity of its data, and sets a copy aside instead of overwriting it. */
  'data-identity': plugin,
  'device-cgroup-rules': plugin,
  'domain-name': plugin,
  /** The node knows the field `healthyOn` of a task. */
  'early-checks': plugin,
  /** The node serves `agent node exec`, and forwards ports to its LAN. */
  'host-access': plugin,
  /** The node keeps its own tasks of the stacks that a restored leader names. */
  'kept-stacks': plugin,
  /** The node sends and receives only the changes of a rebuilt layer. */
  'layer-deltas': plugin,
  links: plugin,
  /** The node keeps the traffic of local networks and ports to itself. */
  'local-traffic': plugin,
  'mac-addresses': plugin,
  'namespace-modes': plugin,
  /** The node's bridges work, and it runs a network even without a TAP device (node-scope.ts). */
  'networks-without-tap': plugin,
  /** The node knows the field `nodeEnv` of a task. */
  'node-env': plugin,
  'port-addresses': plugin,
  'proc-files': plugin,
  'quoted-devices': plugin,
  'reported-health': plugin,
  /** The node lists and restores single paths, restores from other volumes, and undoes restores. */
  'selective-restore': plugin,
  /** The built-in runtime ignores SELinux labels, because its machine has no SELinux. */
  'selinux-labels': plugin,
  'sent-files': plugin,
  'shared-network': plugin,
  /** `cp` reaches the mounts of a stopped container. Docker has always done so, and does not announce it. */
  'stopped-mounts': plugin,
  'tmpfs-flags': plugin,
  /** The node's Docker runs without SELinux. The built-in runtime never needs labels on bind mounts. */
  'unlabeled-binds': plugin,
  'volume-copies': plugin,
  /** Only the built-in runtime announces this, because Docker has always had volume options. */
  'volume-options': plugin,
  /** The node keeps the copy of a volume when its group is extended, merged or split. */
  'volume-regrouping': plugin,
  /** As a manager, the node serves the web UI and keeps services from claiming its domain. */
  'web-ui': plugin,

  /** The node keeps `portCheck` in the status of its tasks up to date. */
  'port-checks': plugin,

  'floating-holder': field('floating'),
  'path-reports': field('paths'),
  'self-upgrade': field('executable'),
  /** An older leader would send the nodes two endpoints with the same address. */
  'slot-addresses': flag('hasSlotAddresses'),

  /** An agent announces this only if its processor has AES instructions. */
  'aes-records': handshake('aes'),
  'delta-encoding': handshake('echo'),
  'entry-bytes': handshake('entry-bytes'),
  'request-deltas': handshake('request-echo'),
} as const

type Table = typeof agentCapabilities

/** The names of the capabilities that have one of the given encodings. */
export type CapabilityOf<Type extends Table[keyof Table]['type']> = {
  [Name in keyof Table]: Table[Name]['type'] extends Type ? Name : never
}[keyof Table]

/** The names of the capabilities that a node's description shows. */
export type NodeCapability = CapabilityOf<'level' | 'plugin' | 'field' | 'flag'>

/** Reports whether the node's agent has the capability. A node without a description has none. */
export function supports(
  node: Pick<Node, 'description'> | undefined,
  name: NodeCapability,
): boolean {
  const description = node?.description
  if (description === undefined) return false
  const encoding = agentCapabilities[name]
  switch (encoding.type) {
    case 'level':
      return (description.stateLevel ?? 1) >= encoding.level
    case 'plugin':
      return description.engine.plugins.some(
        (each) => each.type === featurePluginType && each.name === name,
      )
    case 'field':
      return description[encoding.field] !== undefined
    case 'flag':
      return description[encoding.field] === true
  }
}
