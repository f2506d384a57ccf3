// Lists the container settings that only some nodes support, and decides whether a node supports
// the settings of a task. To keep a new setting away from released agents, add a row whose
// `released` list is empty, and a row in core/object/agent-capability.ts. A capability that no task
// needs belongs in `announcements` instead.
//
// An agent reports the features that released agents lack among its engine's plugins. A released
// manager relays and stores the plugins, whereas it would drop a new field of the description.

import { isDockerVersion, isOlderDocker } from '../base/docker-version.ts'
import { type CapabilityOf, supports } from '../object/agent-capability.ts'
import {
  devicesLabel,
  hasQuotedDevice,
  namespacesLabel,
  networkOwnerOf,
} from '../object/host-access.ts'
import { hasChosenMac } from '../object/lan.ts'
import { domainNameLabel, linksLabel } from '../object/name-scope.ts'
import { type EnginePlugin, featurePluginType, type NodeDescription } from '../object/node.ts'
import { nodeEnvLabel } from '../object/node-env.ts'
import { hasNodeScope, isOnEachNode } from '../object/node-scope.ts'
import type { Mount } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { wantsGroup } from '../object/volume/storage-labels.ts'
import { hostPathsLabel } from '../object/volume/volume.ts'
import { cdiDevicesLabel, deviceRulesLabel } from '../spec/hardware.ts'
import { isHealthEnforced } from '../spec/lifecycle-labels.ts'
import { type TmpfsOption, tmpfsOptionsOf } from '../spec/mount-options.ts'
import {
  kindOfTarget,
  type MountTarget,
  replaceableProcFiles,
  type TargetKind,
} from '../spec/mount-targets.ts'
import type { Obstacle } from './obstacle.ts'

type Runtime = NodeDescription['runtime']
export type FeatureUser = Pick<Task, 'spec' | 'ports' | 'serviceLabels'>

/**
 * `name` is the name under which agents report the feature, and must never change. `released` lists
 * the runtimes on which every released agent supports the feature. The default is `runtimes`.
 */
type Feature = Setting &
  (
    | { readonly name: string; readonly released?: undefined }
    | { readonly name: CapabilityOf<'plugin'>; readonly released: readonly Runtime[] }
  )

interface Setting {
  /** The feature's name in messages. */
  readonly label: string
  /** The setting's key in a service of a Compose file. */
  readonly key: string
  readonly isUsed: (task: FeatureUser) => boolean
  /** The runtimes on which this agent supports the feature. */
  readonly runtimes: readonly Runtime[]
  /** The oldest Docker Engine with the feature (agent/containers/docker/field-versions.ts). */
  readonly dockerMin?: string
  /** Replaces the advice to upgrade, if the feature also depends on the machine. */
  readonly unreported?: Pick<Obstacle, 'reason' | 'remedy'>
}

const both: readonly Runtime[] = ['docker', 'embedded']
/** The flags of a tmpfs that work on the built-in runtime of every release. */
const releasedFlags = /^(ro|rw|(no)?(suid|dev|exec|mand)|(no|rel)atime|(a|dir)?sync)$/

const features: readonly Feature[] = [
  {
    name: 'volume-copies',
    label: 'copies and backups of volumes',
    key: 'volumes',
    isUsed: ({ serviceLabels }) => wantsGroup(serviceLabels),
    runtimes: both,
    released: [],
  },
  {
    name: 'volume-options',
    label: 'volume driver options',
    key: 'volumes',
    isUsed: hasMount(
      ({ volume }) =>
        isLocalDriver(volume?.driver?.name) &&
        Object.keys(volume?.driver?.options ?? {}).length > 0,
    ),
    runtimes: both,
    released: ['docker'],
  },
  {
    name: 'tmpfs-flags',
    label: 'these tmpfs options',
    key: 'tmpfs',
    isUsed: hasMount((mount) =>
      tmpfsOptionsOf(mount).some(({ type, text }) => type === 'flag' && !releasedFlags.test(text)),
    ),
    runtimes: both,
    released: ['docker'],
  },
  {
    name: 'proc-files',
    label: 'mounts on files of /proc',
    key: 'volumes',
    isUsed: (task) => findTargets(task, 'proc-file').length > 0,
    runtimes: both,
    released: ['docker'],
  },
  {
    name: 'whole-proc',
    label: 'a mount that replaces /proc',
    key: 'volumes',
    isUsed: (task) => findTargets(task, 'whole-proc').length > 0,
    runtimes: ['docker'],
  },
  {
    name: 'sent-files',
    label: 'sent scripts and read-only directories of the project',
    key: 'volumes',
    isUsed: ({ serviceLabels, spec: { container } }) =>
      serviceLabels[hostPathsLabel] !== undefined &&
      ((container.mounts ?? []).some(({ type, readOnly }) => type === 'tmpfs' && readOnly) ||
        [...(container.configs ?? []), ...(container.secrets ?? [])].some(
          ({ file }) => ((file?.mode ?? 0) & 0o111) !== 0,
        )),
    runtimes: both,
    released: [],
  },
  {
    name: 'shared-network',
    label: 'the network of another service',
    key: 'network_mode',
    isUsed: ({ serviceLabels }) => networkOwnerOf(serviceLabels) !== undefined,
    runtimes: both,
    released: [],
  },
  {
    name: 'local-traffic',
    label: 'networks and ports that stay on one node',
    key: 'ports',
    isUsed: ({ serviceLabels }) => hasNodeScope(serviceLabels) || isOnEachNode(serviceLabels),
    runtimes: both,
    released: [],
  },
  {
    name: 'mac-addresses',
    label: 'a chosen MAC address',
    key: 'mac_address',
    isUsed: ({ spec }) => hasChosenMac(spec),
    runtimes: both,
    released: [],
  },
  {
    name: 'namespace-modes',
    label: 'the namespace settings pid, ipc, uts, cgroup and userns_mode',
    key: 'pid',
    isUsed: ({ serviceLabels }) => (serviceLabels[namespacesLabel] ?? '') !== '',
    runtimes: both,
    released: [],
  },
  {
    name: 'volume-quotas',
    label: 'the volume option "size"',
    key: 'volumes',
    isUsed: hasMount(
      ({ volume }) =>
        isLocalDriver(volume?.driver?.name) && volume?.driver?.options['size'] !== undefined,
    ),
    runtimes: ['docker'],
  },
  {
    name: 'shared-propagation',
    label: 'shared bind propagation',
    key: 'volumes',
    isUsed: hasMount(({ bind }) => /^r?shared$/.test(bind?.propagation ?? '')),
    runtimes: ['docker'],
  },
  {
    name: 'selinux-labels',
    label: 'SELinux labels',
    key: 'security_opt',
    isUsed: ({ spec }) => {
      const { seLinux = {} } = spec.container.privileges ?? {}
      return seLinux.disable !== true && Object.keys(seLinux).length > 0
    },
    runtimes: both,
    released: ['docker'],
    unreported: {
      reason: 'the built-in runtime cannot apply them',
      remedy: 'use a node with Docker, or a current agent on a machine without SELinux',
    },
  },
  {
    name: 'device-cgroup-rules',
    label: 'device cgroup rules',
    key: 'device_cgroup_rules',
    isUsed: ({ serviceLabels }) => (serviceLabels[deviceRulesLabel] ?? '') !== '',
    runtimes: both,
    released: [],
    dockerMin: '17.04',
  },
  {
    name: 'quoted-devices',
    label: 'device names with colons or commas',
    key: 'devices',
    isUsed: ({ serviceLabels }) => hasQuotedDevice(serviceLabels[devicesLabel] ?? ''),
    runtimes: both,
    released: [],
  },
  {
    name: 'cdi-devices',
    label: 'CDI devices',
    key: 'devices',
    isUsed: ({ serviceLabels }) => (serviceLabels[cdiDevicesLabel] ?? '') !== '',
    runtimes: both,
    released: [],
  },
  {
    name: 'sctp-ports',
    label: 'SCTP ports',
    key: 'ports',
    isUsed: ({ ports }) =>
      ports.some(({ protocol, publishMode }) => protocol === 'sctp' && publishMode === 'host'),
    runtimes: ['docker'],
    dockerMin: '18.03',
  },
  {
    name: 'port-addresses',
    label: 'ports that are bound to an address',
    key: 'ports',
    isUsed: ({ ports }) => ports.some(({ hostAddress }) => hostAddress !== undefined),
    runtimes: both,
    released: [],
  },
  {
    name: 'init',
    label: 'the init option',
    key: 'init',
    isUsed: ({ spec }) => spec.container.init !== undefined,
    runtimes: both,
    dockerMin: '1.13',
  },
  {
    name: 'links',
    label: 'link aliases',
    key: 'links',
    isUsed: ({ serviceLabels }) => (serviceLabels[linksLabel] ?? '') !== '',
    runtimes: both,
    released: [],
  },
  {
    name: 'domain-name',
    label: 'a domain name',
    key: 'domainname',
    isUsed: ({ serviceLabels }) => (serviceLabels[domainNameLabel] ?? '') !== '',
    runtimes: both,
    released: [],
  },
  {
    name: 'node-env',
    label: 'variables from node labels',
    key: 'labels',
    isUsed: ({ serviceLabels }) => (serviceLabels[nodeEnvLabel] ?? '') !== '',
    runtimes: both,
    released: [],
  },
  {
    name: 'reported-health',
    label: "Compose's rules for health checks",
    key: 'healthcheck',
    isUsed: ({ spec: { container }, serviceLabels }) =>
      container.health !== undefined &&
      container.health.test?.[0] !== 'NONE' &&
      !isHealthEnforced(serviceLabels),
    runtimes: both,
    released: [],
  },
  {
    name: 'health-start-period',
    label: 'the start period of health checks',
    key: 'healthcheck',
    isUsed: ({ spec }) => (spec.container.health?.startPeriodNs ?? 0) > 0,
    runtimes: both,
    dockerMin: '17.05',
  },
  {
    name: 'health-start-interval',
    label: 'the start interval of health checks',
    key: 'healthcheck',
    isUsed: ({ spec }) => (spec.container.health?.startIntervalNs ?? 0) > 0,
    runtimes: both,
    dockerMin: '25.0',
  },
  {
    name: 'non-recursive-binds',
    label: 'non-recursive bind mounts',
    key: 'volumes',
    isUsed: hasMount(({ bind }) => bind?.nonRecursive === true),
    runtimes: both,
    dockerMin: '19.03',
  },
  {
    // An older engine creates the source only for a mount that its `Binds` field can express.
    name: 'created-bind-sources',
    label: 'creating the source of this bind mount',
    key: 'volumes',
    isUsed: hasMount(
      ({ bind, source = '', target }) =>
        bind?.createMountpoint === true &&
        (bind.nonRecursive === true || `${source}${target}`.includes(':')),
    ),
    runtimes: both,
    dockerMin: '23.0',
  },
  {
    name: 'recursive-read-only',
    label: 'the bind-recursive modes "writable" and "readonly"',
    key: 'volumes',
    isUsed: hasMount(
      ({ bind }) => bind?.readOnlyNonRecursive === true || bind?.readOnlyForceRecursive === true,
    ),
    runtimes: both,
    dockerMin: '25.0',
  },
  {
    name: 'volume-subpaths',
    label: 'volume subpaths',
    key: 'volumes',
    isUsed: hasMount(({ volume }) => (volume?.subpath ?? '') !== ''),
    runtimes: both,
    dockerMin: '26.0',
  },
]

/** The capabilities that an agent announces although no task needs them, and the runtimes that do so. */
const announcements: Partial<Record<CapabilityOf<'plugin'>, readonly Runtime[]>> = {
  '32-bit-images': both,
  'address-pool': both,
  'cluster-socket': both,
  'copied-files': both,
  'data-identity': both,
  'early-checks': both,
  'host-access': both,
  'kept-stacks': both,
  'layer-deltas': ['embedded'],
  'networks-without-tap': both,
  'port-checks': both,
  'selective-restore': both,
  'stopped-mounts': ['embedded'],
  'volume-regrouping': both,
  'web-ui': both,
}

/**
 * Returns the entries that this agent adds to the plugins in its node's description. `machine` is false
 * for each feature that the machine rules out.
 */
export function reportedFeatures(
  runtime: Runtime,
  machine: Partial<Record<CapabilityOf<'plugin'>, boolean>> = {},
): readonly EnginePlugin[] {
  const ruledOut = Object.entries(machine).flatMap(([name, has]) => (has === false ? name : []))
  const needed = features.filter(
    ({ runtimes, released = runtimes }) =>
      runtimes.includes(runtime) && !released.includes(runtime),
  )
  const announced = Object.entries(announcements).filter(([, all]) => all.includes(runtime))
  return [...needed.map(({ name }) => name), ...announced.map(([name]) => name)]
    .filter((name) => !ruledOut.includes(name))
    .map((name) => ({ type: featurePluginType, name }))
}

/** Reports whether the task uses a setting that some nodes do not support. */
export function usesFeatures(task: FeatureUser): boolean {
  const { used, drivers, tmpfs, badTargets } = needsOf(task)
  return used.length + drivers.length + tmpfs.length + badTargets.length > 0
}

/** Returns the settings of the task that the node does not support, or might not support. */
export function featureObstacles(task: FeatureUser, node: NodeDescription): readonly Obstacle[] {
  const { used, drivers, tmpfs, badTargets } = needsOf(task)
  return [
    ...used.flatMap((feature) => featureObstacle(feature, node) ?? []),
    ...drivers.flatMap((driver) => driverObstacle(driver, node) ?? []),
    ...tmpfs.flatMap((option) => tmpfsObstacle(option, node) ?? []),
    ...badTargets.map((mount) => targetObstacle(mount, node)),
  ]
}

interface Needs {
  readonly used: readonly Feature[]
  readonly drivers: readonly EnginePlugin[]
  readonly tmpfs: readonly TmpfsOption[]
  readonly badTargets: readonly MountTarget[]
}

/** Caches the needs of each task, because they are compared with every node. */
const known = new WeakMap<FeatureUser, Needs>()

function needsOf(task: FeatureUser): Needs {
  const needs = known.get(task) ?? {
    used: features.filter(({ isUsed }) => isUsed(task)),
    drivers: driversOf(task),
    tmpfs: (task.spec.container.mounts ?? [])
      .flatMap(tmpfsOptionsOf)
      .filter(({ type }) => type === 'invalid' || type === 'kernel'),
    badTargets: findTargets(task, 'inside-proc', 'root'),
  }
  known.set(task, needs)
  return needs
}

/** Returns the task's log and volume drivers, except those that every node has. */
function driversOf({ spec: { logDriver, container } }: FeatureUser): readonly EnginePlugin[] {
  const log = logDriver?.name ?? ''
  const volumes = new Set((container.mounts ?? []).map(({ volume }) => volume?.driver?.name ?? ''))
  return [
    ...(['', 'none', 'json-file'].includes(log) ? [] : [{ type: 'Log', name: log }]),
    ...[...volumes]
      .filter((name) => !isLocalDriver(name))
      .map((name) => ({ type: 'Volume', name })),
  ]
}

function featureObstacle(feature: Feature, node: NodeDescription): Obstacle | undefined {
  const { label, key, runtimes, released = runtimes, dockerMin, unreported } = feature
  const { runtime, engine } = node
  const lacking = (reason: string, remedy: string): Obstacle => ({
    type: 'feature',
    isCertain: true,
    requirement: label,
    key,
    reason,
    remedy,
  })
  const isReported = feature.released !== undefined && supports({ description: node }, feature.name)
  if (!released.includes(runtime) && !isReported) {
    if (unreported !== undefined) return lacking(unreported.reason, unreported.remedy)
    if (runtimes.includes(runtime)) return lacking('the agent is too old', 'upgrade the agent')
    return runtime === 'embedded'
      ? lacking('not supported by the built-in runtime', 'use a node with Docker')
      : lacking('not supported with Docker', 'use a node with the built-in runtime')
  }
  if (runtime !== 'docker' || dockerMin === undefined) return undefined
  if (!isOlderDocker(engine.version, dockerMin)) return undefined
  return lacking(`Docker ${engine.version} is too old`, `upgrade Docker to ${dockerMin} or newer`)
}

/**
 * Docker's list of drivers omits managed plugins, and a plugin can be installed after the node has
 * described itself. A driver that Docker does not list is therefore only doubtful.
 */
function driverObstacle(driver: EnginePlugin, node: NodeDescription): Obstacle | undefined {
  if (hasPlugin(node, driver)) return undefined
  const isDocker = node.runtime === 'docker'
  const own = node.engine.plugins.filter(({ type }) => type === driver.type).map(({ name }) => name)
  return {
    type: 'feature',
    isCertain: !isDocker,
    requirement: `${driver.type.toLowerCase()} driver ${driver.name}`,
    key: driver.type === 'Log' ? 'logging' : 'volumes',
    reason: isDocker
      ? 'not listed by Docker'
      : `the built-in runtime has only ${own.slice(0, 8).join(', ')}`,
    remedy: isDocker
      ? 'make sure that its Docker plugin is installed'
      : 'use a node that has the driver',
  }
}

/** An option that Docker rejects is only doubtful there, because Podman accepts some of them. */
function tmpfsObstacle(option: TmpfsOption, { runtime }: NodeDescription): Obstacle | undefined {
  const isInvalid = option.type === 'invalid'
  if (!isInvalid && runtime !== 'docker') return undefined
  return {
    type: 'feature',
    isCertain: isInvalid,
    requirement: `the tmpfs option ${JSON.stringify(option.text.slice(0, 80))}`,
    key: 'tmpfs',
    reason: isInvalid ? 'not valid for a tmpfs' : 'not supported with Docker',
    remedy: isInvalid ? option.remedy : 'use a node with the built-in runtime',
  }
}

/** Finds mounts by the kind of their target. Secrets and configs are bind mounts too. */
function findTargets(
  { spec }: FeatureUser,
  ...kinds: readonly TargetKind[]
): readonly MountTarget[] {
  const { mounts = [], secrets = [], configs = [] } = spec.container
  const files = [...secrets, ...configs].map(
    ({ file }): MountTarget => ({ type: 'bind', target: file?.name ?? '' }),
  )
  return [...mounts, ...files]
    .filter(({ target }) => target.startsWith('/') && !target.includes('{{'))
    .filter((mount) => kinds.includes(kindOfTarget(mount)))
}

/** The target is only doubtful on another engine, such as Podman, which may not use runc. */
function targetObstacle(mount: MountTarget, { runtime, engine }: NodeDescription): Obstacle {
  return {
    type: 'feature',
    isCertain: runtime === 'embedded' || isDockerVersion(engine.version),
    requirement: `a mount on ${mount.target.slice(0, 80)}`,
    key: mount.type === 'tmpfs' ? 'tmpfs' : 'volumes',
    reason:
      kindOfTarget(mount) === 'root'
        ? 'the root directory cannot be replaced'
        : `inside /proc, only these files can be replaced: ${replaceableProcFiles.join(', ').replaceAll('/proc/', '')}`,
    remedy: 'choose another path in the container, for example below /host',
  }
}

function hasPlugin({ engine }: NodeDescription, wanted: EnginePlugin): boolean {
  return engine.plugins.some(({ type, name }) => type === wanted.type && name === wanted.name)
}

/** Reports whether the name refers to the volume driver that every node has. */
export function isLocalDriver(name = ''): boolean {
  return name === '' || name === 'local'
}

function hasMount(test: (mount: Mount) => boolean): Feature['isUsed'] {
  return ({ spec }) => (spec.container.mounts ?? []).some(test)
}
