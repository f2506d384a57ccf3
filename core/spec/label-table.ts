// Lists every label that begins with "skep." or "io.skep.". Validation (own-labels.ts), warnings
// (ignored-labels.ts), grants (core/command/access/label-needs.ts), version gates and shell
// completion read this table.
// test/core/spec/label-table.test.ts compares it with the source and with docs/labels.md.

import type { CapabilityOf } from '../object/agent-capability.ts'
import { nodeDomainFault } from '../object/domains/node-domain.ts'
import { addressLabelFault } from '../object/fixed-address.ts'
import { hasQuotedDevice } from '../object/host-access.ts'
import { domainNameFault, linksFault, nameScopes } from '../object/name-scope.ts'
import { nodeEnvFault } from '../object/node-env.ts'
import { isOneOff } from '../object/one-off.ts'
import { pullPolicies } from '../object/pull-policy.ts'
import { isGlobal, type ServiceSpec } from '../object/service.ts'
import { parseSwarmHold } from '../object/swarm-hold.ts'
import { trafficProfiles } from '../object/traffic-profile.ts'
import { parseRetention } from '../object/volume/storage-labels.ts'
import { alertLabelFault } from './alert-target.ts'
import { parseBoundPorts } from './bound-ports.ts'
import { parseCdiRequest, parseCgroupRule } from './hardware.ts'
import { hostFault, hostOptionFault } from './host-rules.ts'
import { imagePolicyFault, imageScheduleFault } from './image-policy.ts'
import {
  booleanFault,
  clusterNameFault,
  dependsOnFault,
  eachItem,
  encryptionFault,
  hostAccessFault,
  ingressObstacle,
  intervalObstacle,
  oneOf,
  pinFault,
  rebalanceFault,
  scheduleFault,
} from './label-rules.ts'
import { healthModes, restartModes } from './lifecycle-labels.ts'
import { namespacesFault, networkOfFault } from './namespace-rules.ts'
import {
  backupCommandFault,
  backupScheduleFault,
  backupTargetFault,
  backupVerifyFault,
  copiesFault,
  cronFault,
  failoverFault,
  intervalFault,
  pauseFault,
} from './storage-rules.ts'
import { trustedNodesFault } from './trusted-nodes.ts'

/**
 * Every place that takes labels. `container` and `volume` are those of a service's spec, whereas the
 * standalone ones are created without a service. `engine` holds the engine labels of a node.
 */
export type LabelPlace =
  | 'service'
  | 'container'
  | 'volume'
  | 'secret'
  | 'config'
  | 'cluster'
  | 'network'
  | 'node'
  | 'engine'
  | 'image'
  | 'standalone-container'
  | 'standalone-volume'

/** Names a function in label-needs.ts that computes the grants for a label's value. */
export type GrantRule =
  | 'address'
  | 'alerts'
  | 'backup'
  | 'certificate'
  | 'depends-on'
  | 'device-items'
  | 'device-paths'
  | 'forward-auth'
  | 'host'
  | 'namespace'
  | 'network-of'
  | 'node-secrets'
  | 'passwords'
  | 'port'
  | 'privileged'
  | 'recorded-paths'

export interface LabelRow {
  /** The places in which the label takes effect. */
  readonly places: readonly LabelPlace[]
  /**
   * Returns the reason why a value is invalid, or throws it as `invalid-argument`. The value is
   * never empty, because an empty label counts as absent.
   */
  readonly fault?: (value: string) => string | undefined
  /** Works like `fault`, for a service label whose validity depends on the rest of the spec. */
  readonly serviceFault?: (value: string, spec: ServiceSpec, label: string) => string | undefined
  /** Returns the reason why a valid label has no effect on this service, which causes a warning. */
  readonly obstacle?: (spec: ServiceSpec) => string | undefined
  /** A `free` label cannot reach anything outside its stack, and needs no grant. */
  readonly grant: GrantRule | 'free'
  /**
   * Whether messages may quote the value. Choose `never` if it can hold a password. A label that names
   * a secret has the pattern of that name, because a user may write the secret's content instead.
   */
  readonly quoted: 'always' | 'never' | RegExp
  /** What the label protects. Removing such a label puts data at risk or exposes the service. */
  readonly protection?: 'access' | 'backups' | 'copies' | 'ports' | 'scope'
  /** What all managers must support before a service can have the label. */
  readonly capability?: CapabilityOf<'level'>
  /** Limits `capability` to some values, if older managers know the label's other values. */
  readonly isGated?: (value: string) => boolean
  /** True if Skep sets the label, so that users need not know it. */
  readonly isInternal?: true
}

const service = (row: Omit<LabelRow, 'places'>): LabelRow => ({ places: ['service'], ...row })
/** The columns that several labels share. Each of these labels decides whether it may be quoted. */
type SharedColumns = Omit<LabelRow, 'quoted'>
const hostOption: SharedColumns = {
  places: ['service'],
  serviceFault: hostOptionFault,
  grant: 'free',
}
const guard: SharedColumns = { ...hostOption, protection: 'access' }
/** `ingressLabelFaults` validates these labels together, and also rejects empty values. */
const ingress = service({ obstacle: ingressObstacle, grant: 'free', quoted: 'always' })
/** lifted-labels.ts makes a service label take effect in these other places. */
const onContainer = { places: ['service', 'container'] } as const
const onVolume = {
  places: ['service', 'container', 'volume'],
  capability: 'volume-groups',
} as const
/** These labels apply to the service's mounts, which need their own grants. */
const copies: LabelRow = { ...onVolume, grant: 'free', quoted: 'always', protection: 'copies' }
const backup: SharedColumns = { ...onVolume, grant: 'backup', protection: 'backups' }
const hardware = service({ grant: 'device-items', quoted: 'always', capability: 'hardware-labels' })
/** The agent adds these labels to the containers, networks and images in its engine. */
const engine: LabelRow = { places: [], grant: 'free', quoted: 'never', isInternal: true }

const rows: Readonly<Record<string, LabelRow>> = {
  'skep.schedule': service({ serviceFault: scheduleFault, grant: 'free', quoted: 'always' }),
  'skep.devices': service({
    serviceFault: hostAccessFault,
    grant: 'device-paths',
    quoted: 'always',
    capability: 'quoted-devices-label',
    isGated: hasQuotedDevice,
  }),
  'skep.privileged': service({
    serviceFault: hostAccessFault,
    grant: 'privileged',
    quoted: 'always',
  }),
  'skep.rebalance': service({ serviceFault: rebalanceFault, grant: 'free', quoted: 'always' }),
  'skep.address': service({
    serviceFault: (value, { mode }) => addressLabelFault(value, mode),
    grant: 'address',
    quoted: 'always',
    capability: 'address-label',
  }),
  'skep.on-disconnect': service({ fault: oneOf('keep', 'stop'), grant: 'free', quoted: 'always' }),
  'skep.dns': service({ fault: oneOf(...nameScopes), grant: 'free', quoted: 'always' }),
  // A link renames only what the service can already resolve.
  'skep.links': service({
    fault: linksFault,
    grant: 'free',
    quoted: 'always',
    capability: 'name-labels',
  }),
  'skep.domainname': service({
    fault: domainNameFault,
    grant: 'free',
    quoted: 'always',
    capability: 'name-labels',
  }),
  // The role deploy can already read the labels of all nodes.
  'skep.node-env': {
    ...onContainer,
    fault: nodeEnvFault,
    grant: 'free',
    quoted: 'always',
    capability: 'node-env-label',
  },
  'skep.node-secret': {
    ...onContainer,
    fault: (text) => nodeEnvFault(text, { noun: 'file', example: 'api_key' }),
    grant: 'node-secrets',
    quoted: 'always',
    capability: 'node-secret-label',
  },
  // core/command/window.ts also checks the time zone, which only the leader knows.
  'skep.window': { places: ['node'], fault: cronFault, grant: 'free', quoted: 'always' },
  'skep.health': service({ fault: oneOf(...healthModes), grant: 'free', quoted: 'always' }),
  'skep.restart': service({ fault: oneOf(...restartModes), grant: 'free', quoted: 'always' }),
  'skep.pull': service({ fault: oneOf(...pullPolicies), grant: 'free', quoted: 'always' }),
  // Either socket gives root access to the node, and the mount needs its own grant.
  'skep.docker-socket': service({
    fault: oneOf('cluster', 'engine'),
    grant: 'free',
    quoted: 'always',
  }),
  // For data, this label changes the cluster object, which the role deploy cannot do.
  'skep.await-swarm': service({
    fault: (value) => void parseSwarmHold(value),
    grant: 'free',
    quoted: 'always',
  }),
  'skep.ports': service({
    fault: (value) => void parseBoundPorts(value),
    grant: 'port',
    quoted: 'always',
    protection: 'ports',
    capability: 'ports-label',
  }),
  'skep.depends-on': service({
    serviceFault: dependsOnFault,
    grant: 'depends-on',
    quoted: 'always',
  }),
  'skep.device-cgroup-rules': { ...hardware, fault: eachItem(parseCgroupRule) },
  'skep.cdi-devices': { ...hardware, fault: eachItem(parseCdiRequest) },
  'skep.network-of': service({
    serviceFault: networkOfFault,
    grant: 'network-of',
    quoted: 'always',
    capability: 'namespace-labels',
  }),
  'skep.namespaces': service({
    serviceFault: namespacesFault,
    grant: 'namespace',
    quoted: 'always',
    capability: 'namespace-labels',
  }),
  'skep.update': service({
    serviceFault: imagePolicyFault,
    grant: 'free',
    quoted: 'always',
    capability: 'update-label',
  }),
  'skep.update.schedule': service({
    serviceFault: imageScheduleFault,
    grant: 'free',
    quoted: 'always',
  }),

  // Each of these labels follows the labels that it requires.
  'skep.volume.shared': { ...onContainer, fault: booleanFault, grant: 'free', quoted: 'always' },
  'skep.volume.pin': {
    ...onContainer,
    serviceFault: pinFault,
    grant: 'free',
    quoted: 'always',
    capability: 'pin-label',
  },
  'skep.volume.copies': { ...copies, serviceFault: copiesFault },
  'skep.volume.interval': { ...copies, fault: intervalFault, obstacle: intervalObstacle },
  'skep.volume.failover': { ...copies, serviceFault: failoverFault },
  'skep.volume.pause': { ...copies, fault: pauseFault },
  'skep.backup.schedule': { ...backup, serviceFault: backupScheduleFault, quoted: 'always' },
  'skep.backup.target': { ...backup, fault: backupTargetFault, quoted: /^[\w.-]+$/ },
  'skep.backup.keep': { ...backup, fault: (value) => void parseRetention(value), quoted: 'always' },
  'skep.backup.command': {
    ...backup,
    ...onContainer,
    serviceFault: backupCommandFault,
    quoted: 'never',
  },
  'skep.backup.verify': { ...backup, serviceFault: backupVerifyFault, quoted: 'always' },

  'skep.host': service({ serviceFault: hostFault, grant: 'host', quoted: 'always' }),
  'skep.host.https': {
    ...hostOption,
    grant: 'certificate',
    quoted: 'always',
    capability: 'acme-mode',
    isGated: (value) => value === 'acme',
  },
  'skep.host.http': { ...hostOption, quoted: 'always' },
  'skep.host.strip': { ...hostOption, quoted: 'always' },
  'skep.host.protocol': { ...hostOption, quoted: 'always' },
  'skep.host.nodes': { ...hostOption, quoted: 'always' },
  'skep.host.auth': { ...guard, grant: 'passwords', quoted: /^secret:[\w.-]+$/ },
  'skep.host.allow': { ...guard, quoted: 'always' },
  'skep.host.forward-auth': { ...guard, grant: 'forward-auth', quoted: 'never' },
  'skep.host.request-headers': { ...hostOption, quoted: 'never' },
  'skep.host.response-headers': { ...hostOption, quoted: 'never' },
  'skep.host.hsts': { ...hostOption, quoted: 'always' },
  'skep.host.sticky': { ...hostOption, quoted: 'always' },
  'skep.host.log': { ...hostOption, quoted: 'always' },
  'skep.host.compress': { ...hostOption, quoted: 'always' },

  'skep.ingress.scope': { ...ingress, capability: 'node-scope', protection: 'scope' },
  'skep.ingress.prefer': ingress,
  'skep.ingress.affinity': ingress,
  'skep.ingress.proxy-protocol': ingress,
  'skep.ingress.trusted-proxies': ingress,
  'skep.ingress.connect-timeout': ingress,
  'skep.ingress.idle-timeout': ingress,
  'skep.ingress.drain-timeout': ingress,
  'skep.ingress.client-connections-max': ingress,

  'skep.offline': { places: ['secret'], fault: booleanFault, grant: 'free', quoted: 'always' },
  // core/command/access/confine.ts requires the value to be a name of the stack.
  'skep.version-of': {
    places: ['secret', 'config'],
    grant: 'free',
    quoted: 'never',
    isInternal: true,
  },
  'skep.alert': { places: ['secret'], fault: alertLabelFault, grant: 'alerts', quoted: 'never' },
  'skep.encrypted': { places: ['secret'], fault: encryptionFault, grant: 'free', quoted: 'always' },

  // No grant allows a deploy key to change the cluster.
  'skep.offline-secrets': {
    places: ['cluster'],
    fault: booleanFault,
    grant: 'free',
    quoted: 'always',
  },
  'skep.link': {
    places: ['cluster'],
    fault: oneOf(...trafficProfiles),
    grant: 'free',
    quoted: 'always',
  },
  'skep.node-domain': {
    places: ['cluster'],
    fault: nodeDomainFault,
    grant: 'free',
    quoted: 'always',
  },
  'skep.trusted-nodes': {
    places: ['cluster'],
    fault: trustedNodesFault,
    grant: 'free',
    quoted: 'always',
  },
  'skep.name': { places: ['cluster'], fault: clusterNameFault, grant: 'free', quoted: 'always' },

  // Older leaders reject an unknown label that begins with "skep.", but accept these.
  'io.skep.host-paths': service({ grant: 'recorded-paths', quoted: 'never', isInternal: true }),
  'io.skep.lifted-labels': service({ grant: 'free', quoted: 'never', isInternal: true }),
  'io.skep.stack.rules': service({ grant: 'free', quoted: 'never', isInternal: true }),
  'io.skep.stack.edition': service({ grant: 'free', quoted: 'never', isInternal: true }),
  'io.skep.stack.each-node': service({
    serviceFault: (_value, { mode, labels }) =>
      isGlobal(mode) || isOneOff(labels)
        ? undefined
        : 'only a global service or job can run on each node; remove the label',
    grant: 'free',
    quoted: 'never',
    capability: 'node-scope',
    isInternal: true,
  }),
  'io.skep.stack.container-dns': service({ grant: 'free', quoted: 'never', isInternal: true }),
  // A capability would refuse files that releases accept. The planner omits this label for older managers.
  'io.skep.stack.restart-after': service({ grant: 'free', quoted: 'never', isInternal: true }),
  'io.skep.container.name': {
    places: ['container'],
    grant: 'free',
    quoted: 'never',
    isInternal: true,
  },
  'io.skep.container.expose': {
    places: ['container'],
    grant: 'free',
    quoted: 'never',
    isInternal: true,
  },
  'io.skep.stack.image-id': {
    places: ['container', 'service'],
    grant: 'free',
    quoted: 'never',
    isInternal: true,
  },
  'io.skep.stack.stopped': service({ grant: 'free', quoted: 'never', isInternal: true }),
  'io.skep.run': service({ grant: 'free', quoted: 'never', isInternal: true }),
  'io.skep.stack.remounted': {
    places: ['container'],
    grant: 'free',
    quoted: 'never',
    isInternal: true,
  },

  'skep.node': engine,
  'skep.slot': engine,
  'skep.spec-version': engine,
  'skep.joined': engine,
  'skep.network': engine,
  'skep.push.part': engine,
}

export const labelTable: ReadonlyMap<string, LabelRow> = new Map(Object.entries(rows))

/** Returns the label's row if the label is valid in one of the places. */
export function labelRowAt(label: string, ...places: readonly LabelPlace[]): LabelRow | undefined {
  const row = labelTable.get(label)
  return row?.places.some((place) => places.includes(place)) ? row : undefined
}

/** Reports whether a message may quote these values of the label. An unknown label is never quoted. */
export function isQuotable(label: string, ...values: readonly string[]): boolean {
  const quoted = labelTable.get(label)?.quoted
  return quoted instanceof RegExp ? values.every((each) => quoted.test(each)) : quoted === 'always'
}

/** Returns `label="value"` for a message, or only the label if its value may hold a password. */
export function describeLabel(label: string, value: string): string {
  return isQuotable(label, value) ? `${label}="${value}"` : label
}

/** Returns the names of the labels whose rows satisfy the condition, in the table's order. */
export function labelsWhere(isWanted: (row: LabelRow) => boolean): readonly string[] {
  return [...labelTable].filter(([, row]) => isWanted(row)).map(([label]) => label)
}

/** Returns the names of the labels that users can set in this place. */
export function labelsAt(place: LabelPlace): readonly string[] {
  return labelsWhere(({ places, isInternal }) => isInternal !== true && places.includes(place))
}

/** The labels that restrict who can reach a service. */
export const guardLabels: readonly string[] = labelsWhere((row) => row.protection === 'access')
