// Lists every label that begins with "skep." or "io.skep.". Validation (own-labels.ts), warnings
// (ignored-labels.ts), grants (core/command/access/label-needs.ts), version gates and shell
// completion read this table.
// test/core/spec/label-table.test.ts compares it with the source and with docs/labels.md.

import type { CapabilityOf } from '../object/agent-capability.ts'
import { addressLabelFault } from '../object/fixed-address.ts'
import { domainNameFault, linksFault, nameScopes } from '../object/name-scope.ts'
import { pullPolicies } from '../object/pull-policy.ts'
import type { ServiceSpec } from '../object/service.ts'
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
  failoverFault,
  intervalFault,
  pauseFault,
} from './storage-rules.ts'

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
  /** What the label protects. Removing such a label puts data at risk or exposes the service. */
  readonly protection?: 'access' | 'backups' | 'copies' | 'ports'
  /** What all managers must support before a service can have the label. */
  readonly capability?: CapabilityOf<'level'>
  /** Limits `capability` to this value, if older managers know the label's other values. */
  readonly gatedValue?: string
  /** True if Skep sets the label, so that users need not know it. */
  readonly isInternal?: true
}

const service = (row: Omit<LabelRow, 'places'>): LabelRow => ({ places: ['service'], ...row })
const hostOption = service({ serviceFault: hostOptionFault, grant: 'free' })
const guard: LabelRow = { ...hostOption, protection: 'access' }
/** `ingressLabelFaults` validates these labels together, and also rejects empty values. */
const ingress = service({ obstacle: ingressObstacle, grant: 'free' })
/** lifted-labels.ts makes a service label take effect in these other places. */
const onContainer = { places: ['service', 'container'] } as const
const onVolume = {
  places: ['service', 'container', 'volume'],
  capability: 'volume-groups',
} as const
/** These labels apply to the service's mounts, which need their own grants. */
const copies: LabelRow = { ...onVolume, grant: 'free', protection: 'copies' }
const backup: LabelRow = { ...onVolume, grant: 'backup', protection: 'backups' }
const hardware = service({ grant: 'device-items', capability: 'hardware-labels' })
/** The agent adds these labels to the containers, networks and images in its engine. */
const engine: LabelRow = { places: [], grant: 'free', isInternal: true }

const rows: Readonly<Record<string, LabelRow>> = {
  'skep.schedule': service({ serviceFault: scheduleFault, grant: 'free' }),
  'skep.devices': service({ serviceFault: hostAccessFault, grant: 'device-paths' }),
  'skep.privileged': service({ serviceFault: hostAccessFault, grant: 'privileged' }),
  'skep.rebalance': service({ serviceFault: rebalanceFault, grant: 'free' }),
  'skep.address': service({
    serviceFault: (value, { mode }) => addressLabelFault(value, mode),
    grant: 'address',
    capability: 'address-label',
  }),
  'skep.on-disconnect': service({ fault: oneOf('keep', 'stop'), grant: 'free' }),
  'skep.dns': service({ fault: oneOf(...nameScopes), grant: 'free' }),
  // A link renames only what the service can already resolve.
  'skep.links': service({ fault: linksFault, grant: 'free', capability: 'name-labels' }),
  'skep.domainname': service({ fault: domainNameFault, grant: 'free', capability: 'name-labels' }),
  'skep.health': service({ fault: oneOf(...healthModes), grant: 'free' }),
  'skep.restart': service({ fault: oneOf(...restartModes), grant: 'free' }),
  'skep.pull': service({ fault: oneOf(...pullPolicies), grant: 'free' }),
  // Either socket gives root access to the node, and the mount needs its own grant.
  'skep.docker-socket': service({ fault: oneOf('cluster', 'engine'), grant: 'free' }),
  // For data, this label changes the cluster object, which the role deploy cannot do.
  'skep.await-swarm': service({ fault: (value) => void parseSwarmHold(value), grant: 'free' }),
  'skep.ports': service({
    fault: (value) => void parseBoundPorts(value),
    grant: 'port',
    protection: 'ports',
    capability: 'ports-label',
  }),
  'skep.depends-on': service({ serviceFault: dependsOnFault, grant: 'depends-on' }),
  'skep.device-cgroup-rules': { ...hardware, fault: eachItem(parseCgroupRule) },
  'skep.cdi-devices': { ...hardware, fault: eachItem(parseCdiRequest) },
  'skep.network-of': service({
    serviceFault: networkOfFault,
    grant: 'network-of',
    capability: 'namespace-labels',
  }),
  'skep.namespaces': service({
    serviceFault: namespacesFault,
    grant: 'namespace',
    capability: 'namespace-labels',
  }),
  'skep.update': service({
    serviceFault: imagePolicyFault,
    grant: 'free',
    capability: 'update-label',
  }),
  'skep.update.schedule': service({ serviceFault: imageScheduleFault, grant: 'free' }),

  // Each of these labels follows the labels that it requires.
  'skep.volume.shared': { ...onContainer, fault: booleanFault, grant: 'free' },
  'skep.volume.pin': {
    ...onContainer,
    serviceFault: pinFault,
    grant: 'free',
    capability: 'pin-label',
  },
  'skep.volume.copies': { ...copies, serviceFault: copiesFault },
  'skep.volume.interval': { ...copies, fault: intervalFault, obstacle: intervalObstacle },
  'skep.volume.failover': { ...copies, serviceFault: failoverFault },
  'skep.volume.pause': { ...copies, fault: pauseFault },
  'skep.backup.schedule': { ...backup, serviceFault: backupScheduleFault },
  'skep.backup.target': { ...backup, fault: backupTargetFault },
  'skep.backup.keep': { ...backup, fault: (value) => void parseRetention(value) },
  'skep.backup.command': { ...backup, ...onContainer, serviceFault: backupCommandFault },
  'skep.backup.verify': { ...backup, serviceFault: backupVerifyFault },

  'skep.host': service({ serviceFault: hostFault, grant: 'host' }),
  'skep.host.https': {
    ...hostOption,
    grant: 'certificate',
    capability: 'acme-mode',
    gatedValue: 'acme',
  },
  'skep.host.http': hostOption,
  'skep.host.strip': hostOption,
  'skep.host.protocol': hostOption,
  'skep.host.nodes': hostOption,
  'skep.host.auth': { ...guard, grant: 'passwords' },
  'skep.host.allow': guard,
  'skep.host.forward-auth': { ...guard, grant: 'forward-auth' },
  'skep.host.request-headers': hostOption,
  'skep.host.response-headers': hostOption,
  'skep.host.hsts': hostOption,
  'skep.host.sticky': hostOption,
  'skep.host.log': hostOption,
  'skep.host.compress': hostOption,

  'skep.ingress.prefer': ingress,
  'skep.ingress.affinity': ingress,
  'skep.ingress.proxy-protocol': ingress,
  'skep.ingress.trusted-proxies': ingress,
  'skep.ingress.connect-timeout': ingress,
  'skep.ingress.idle-timeout': ingress,
  'skep.ingress.drain-timeout': ingress,
  'skep.ingress.client-connections-max': ingress,

  'skep.offline': { places: ['secret'], fault: booleanFault, grant: 'free' },
  // core/command/access/confine.ts requires the value to be a name of the stack.
  'skep.version-of': { places: ['secret', 'config'], grant: 'free', isInternal: true },
  'skep.alert': { places: ['secret'], fault: alertLabelFault, grant: 'alerts' },
  'skep.encrypted': { places: ['secret'], fault: encryptionFault, grant: 'free' },

  // No grant allows a deploy key to change the cluster.
  'skep.offline-secrets': { places: ['cluster'], fault: booleanFault, grant: 'free' },
  'skep.link': { places: ['cluster'], fault: oneOf(...trafficProfiles), grant: 'free' },
  'skep.name': { places: ['cluster'], fault: clusterNameFault, grant: 'free' },

  // Older leaders reject an unknown label that begins with "skep.", but accept these.
  'io.skep.host-paths': service({ grant: 'recorded-paths', isInternal: true }),
  'io.skep.lifted-labels': service({ grant: 'free', isInternal: true }),
  'io.skep.stack.rules': service({ grant: 'free', isInternal: true }),
  'io.skep.stack.edition': service({ grant: 'free', isInternal: true }),
  'io.skep.stack.container-dns': service({ grant: 'free', isInternal: true }),
  'io.skep.container.name': { places: ['container'], grant: 'free', isInternal: true },
  'io.skep.container.expose': { places: ['container'], grant: 'free', isInternal: true },
  'io.skep.stack.image-id': { places: ['container', 'service'], grant: 'free', isInternal: true },
  'io.skep.stack.stopped': service({ grant: 'free', isInternal: true }),
  'io.skep.run': service({ grant: 'free', isInternal: true }),
  'io.skep.stack.remounted': { places: ['container'], grant: 'free', isInternal: true },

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
