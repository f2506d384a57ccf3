// Computes the grants that a service, network, secret or config needs. Every field has a rule, so a
// new field does not compile until it is classified. label-needs.ts has the rules for labels.

import { isId } from '../../base/id.ts'
import { memoized } from '../../base/maps.ts'
import { networkOwnerOf } from '../../object/host-access.ts'
import { initialRootsOf } from '../../object/initial-files.ts'
import { isLanNetwork, lanDriver, lanModeOption, parentOption } from '../../object/lan.ts'
import {
  encryptedOption,
  isNodeNetwork,
  mtuOption,
  type NetworkSpec,
} from '../../object/network.ts'
import {
  type ConfigSpec,
  type SecretDriver,
  type SecretSpec,
  versionLabel,
} from '../../object/secret.ts'
import type {
  ContainerSpec,
  Mount,
  NetworkAttachmentSpec,
  Privileges,
  ServiceSpec,
  TaskSpec,
} from '../../object/service.ts'
import { belongsTo } from '../../object/stack.ts'
import { wantsGroup } from '../../object/volume/storage-labels.ts'
import { hasDefaultHostname } from '../../spec/default-hostname.ts'
import { capabilityName, type Grant, plainPath } from './grants.ts'
import {
  containerLabelNeeds,
  dataLabelNeeds,
  plainLabelNeeds,
  portNeeds,
  serviceLabelNeeds,
  volumeLabelNeeds,
} from './label-needs.ts'
import { free, isOwnName, lookupsOf, type Rule, type Scope, type ServiceScope } from './scope.ts'

/** Returns the grants that the service needs. Throws `invalid-argument` if a label is invalid. */
export function serviceNeeds(spec: ServiceSpec, given: Scope): readonly Grant[] {
  const scope = { view: given.view, stack: given.stack, lookups: lookupsOf(given), spec }
  return [...needsOf(serviceRules, spec, scope), ...joinedNeeds(scope)]
}

export function networkNeeds(spec: NetworkSpec): readonly Grant[] {
  return needsOf(networkRules, spec, undefined)
}

/** Returns the grants that a secret or config needs. */
export function dataNeeds(spec: SecretSpec | ConfigSpec): readonly Grant[] {
  return needsOf<SecretSpec, undefined>(dataRules, spec, undefined)
}

type Rules<Spec, Context = ServiceScope> = {
  readonly [Field in keyof Spec]-?: Rule<NonNullable<Spec[Field]>, Context>
}

function needsOf<Spec extends object, Context>(
  rules: Rules<Spec, Context>,
  spec: Spec,
  context: Context,
): readonly Grant[] {
  return Object.entries(spec).flatMap(([field, value]): readonly Grant[] => {
    if (value === undefined) return []
    // A manager with a newer version may forward a field that this version does not know.
    if (!Object.hasOwn(rules, field)) return [`security:${field}`]
    const rule = rules[field as keyof Spec] as Rule<unknown, Context>
    return rule === free ? [] : rule(value, context)
  })
}

function when(isNeeded: boolean | undefined, grant: Grant): readonly Grant[] {
  return isNeeded === true ? [grant] : []
}

const serviceRules: Rules<ServiceSpec> = {
  name: free,
  labels: serviceLabelNeeds,
  task: (task, scope) => needsOf(taskRules, task, scope),
  hasOwnNetworks: free,
  mode: free,
  update: free,
  rollback: free,
  endpoint: ({ ports }) => ports.map(portNeeds),
}

/** The log options that name no address and no file. */
const plainLogOptions =
  /^(max-size|max-file|compress|mode|max-buffer-size|tag|(labels|env)(-regex)?)$/

const taskRules: Rules<TaskSpec> = {
  container: (container, scope) => [
    ...needsOf(containerRules, container, scope),
    ...initialRootsOf(container).map((root) => `bind:${plainPath(root)}` as const),
  ],
  resources: ({ reservations }) =>
    (reservations?.generic ?? []).map(({ kind }) => `resource:${kind}` as const),
  restart: free,
  placement: free,
  networks: (networks, scope) => networks.flatMap((each) => needsOf(attachmentRules, each, scope)),
  logDriver: ({ name, options }) => {
    const others = Object.entries(options).filter(([key]) => !plainLogOptions.test(key))
    const isLocal = ['', 'json-file', 'local', 'none'].includes(name) && others.length === 0
    return when(
      !isLocal,
      `log-driver:${formatDriver({ name, options: Object.fromEntries(others) })}`,
    )
  },
  forceUpdate: free,
  runtime: (runtime) => when(!['', 'container'].includes(runtime), `security:runtime-${runtime}`),
}

const attachmentRules: Rules<NetworkAttachmentSpec> = {
  target: attachmentNeeds,
  aliases: (aliases, scope) => aliases.flatMap((alias) => aliasNeeds(alias, scope)),
  driverOptions: (options) => Object.keys(options).map((key) => `network-option:${key}` as const),
}

/** Docker gives these capabilities to every container. */
const defaultCapabilities: ReadonlySet<string> = new Set([
  ...['AUDIT_WRITE', 'CHOWN', 'DAC_OVERRIDE', 'FOWNER', 'FSETID', 'KILL', 'MKNOD', 'NET_RAW'],
  ...['NET_BIND_SERVICE', 'SETFCAP', 'SETGID', 'SETPCAP', 'SETUID', 'SYS_CHROOT'],
])

const containerRules: Rules<ContainerSpec> = {
  image: free,
  labels: containerLabelNeeds,
  command: free,
  args: free,
  hostname: (name, scope) => (hasDefaultHostname(scope.spec) ? [] : aliasNeeds(name, scope)),
  env: free,
  dir: free,
  user: free,
  groups: free,
  privileges: (privileges, scope) => needsOf(privilegeRules, privileges, scope),
  tty: free,
  openStdin: free,
  readOnly: free,
  mounts: (mounts, scope) =>
    mounts.flatMap((mount) => needsOf(mountRules, mount, { ...scope, mount })),
  shmBytes: free,
  stopSignal: free,
  stopGraceNs: free,
  health: free,
  hosts: free,
  dns: free,
  secrets: (secrets, scope) =>
    secrets.flatMap(({ secretName: name }) => {
      // A version of a secret has the same content as the name that it stands for.
      const names = [name, scope.view.named('secret', name)?.spec.labels[versionLabel] || name]
      return when(!names.every((each) => isOwnName(scope, 'secret', each)), `secret:${name}`)
    }),
  configs: (configs, scope) =>
    configs.flatMap(({ configName: name }) =>
      when(!isOwnName(scope, 'config', name), `config:${name}`),
    ),
  isolation: free,
  init: free,
  // Both runtimes accept only the sysctls of the container's own namespaces.
  sysctls: free,
  capabilityAdd: (names) =>
    names
      .map(capabilityName)
      .flatMap((name) => when(!defaultCapabilities.has(name), `capability:${name}`)),
  capabilityDrop: free,
  ulimits: free,
  oomScoreAdj: (score) => when(score < 0, 'resource:oom-score'),
}

const isDefault = (mode = ''): boolean => mode === '' || mode === 'default'

const privilegeRules: Rules<Privileges> = {
  credentialSpec: () => ['security:credential-spec'],
  seLinux: (options) => when(Object.values(options).some(Boolean), 'security:selinux'),
  seccomp: ({ mode, profile }) => when(!isDefault(mode) || Boolean(profile), 'security:seccomp'),
  appArmor: ({ mode }) => when(!isDefault(mode), 'security:apparmor'),
  noNewPrivileges: free,
}

type MountScope = ServiceScope & { readonly mount: Mount }

const plainTmpfsOptions =
  /^(no)?(exec|(dir|rel|strict)?atime)$|^(defaults|ro|rw|nosuid|nodev|(a|dir)?sync|size|mode|uid|gid|nr_inodes|nr_blocks)$/

const mountRules: Rules<Mount, MountScope> = {
  type: (type) => when(!['bind', 'volume', 'tmpfs'].includes(type), `security:mount-${type}`),
  source: sourceNeeds,
  target: free,
  readOnly: free,
  consistency: free,
  bind: (bind, scope) => needsOf(bindRules, bind, scope),
  volume: (volume, scope) => needsOf(volumeRules, volume, scope),
  tmpfs: ({ options = [] }) =>
    options.flatMap(([key = '', value = '']) =>
      when(!plainTmpfsOptions.test(key) || value.includes(','), 'security:tmpfs-options'),
    ),
  image: () => ['security:mount-image'],
}

const bindRules: Rules<NonNullable<Mount['bind']>> = {
  // `sourceNeeds` treats a shared mount as writable.
  propagation: free,
  nonRecursive: free,
  createMountpoint: free,
  // `sourceNeeds` treats such a mount as writable.
  readOnlyNonRecursive: free,
  readOnlyForceRecursive: free,
}

const volumeRules: Rules<NonNullable<Mount['volume']>> = {
  noCopy: free,
  labels: volumeLabelNeeds,
  subpath: free,
  // The options of the local driver can mount any directory or device of the node.
  driver: ({ name, options }) => [
    ...when(
      !['', 'local'].includes(name) || Object.keys(options).length > 0,
      `volume-driver:${formatDriver({ name: name || 'local', options })}`,
    ),
    ...Object.values(options).flatMap(templateNeeds),
  ],
}

const networkRules: Rules<NetworkSpec, undefined> = {
  name: free,
  labels: plainLabelNeeds,
  driver: ({ name, options }) =>
    [...(name === 'overlay' || name === 'bridge' ? [] : [name]), ...Object.keys(options)]
      .filter((key) => key !== mtuOption && key !== encryptedOption && key !== lanModeOption)
      .map((key) => (key === parentOption ? `${key}=${options[key]}` : key))
      .map((key) => `network-option:${key}` as const),
  configFrom: (name) => [`network:${name}`],
  ipv6: free,
  internal: free,
  attachable: free,
  ingress: (isIngress) => when(isIngress, 'network-option:ingress'),
  // A chosen subnet could use up the address pool, or hide a part of the LAN from other services.
  ipam: ({ configs }) => configs.flatMap(({ subnet }) => when(Boolean(subnet), `subnet:${subnet}`)),
}

const dataRules: Rules<SecretSpec, undefined> = {
  name: free,
  labels: dataLabelNeeds,
  data: free,
  driver: () => ['security:secret-driver'],
  // A template reads only the secrets and configs of its own task.
  templating: free,
}

/** `target` is a network's ID or name. No task can use the ID of a network that was removed. */
function attachmentNeeds(target: string, scope: Scope): readonly Grant[] {
  if (isNodeNetwork(target)) return when(target === 'host', 'network:host')
  const spec = (scope.view.get('network', target) ?? scope.view.named('network', target))?.spec
  const name = spec?.name ?? (isId(target) ? undefined : target)
  // A container on the LAN can pose as any device, even if an administrator has created the stack's network.
  if (spec && isLanNetwork(spec) && isOwnName(scope, 'network', spec.name))
    return [`network-option:${lanDriver}`]
  return when(name !== undefined && !isOwnName(scope, 'network', name), `network:${name}`)
}

/** A service that joins the network of another service reaches whatever that service reaches. */
function joinedNeeds(scope: ServiceScope): readonly Grant[] {
  const owner = scope.view.named('service', networkOwnerOf(scope.spec.labels) ?? '')?.spec
  if (owner === undefined || !belongsTo(owner, scope.stack)) return []
  if (networkOwnerOf(owner.labels) !== undefined) return [`network-of:${owner.name}`]
  return owner.task.networks.flatMap(({ target }) => attachmentNeeds(target, scope))
}

/** On a network that other stacks use, a DNS name could attract the traffic of their services. */
function aliasNeeds(alias: string, scope: ServiceScope): readonly Grant[] {
  const { stack, spec } = scope
  const isShortName = `${stack}_${alias}` === spec.name && !alias.includes('_')
  if (alias === '' || isShortName || isPrefixed(alias, stack, /^[\w-]*$/)) return []
  return isOnSharedNetwork(scope) ? [`alias:${alias}`, ...templateNeeds(alias)] : []
}

/** The result is kept for the scope, because a spec can have thousands of aliases and networks. */
const isOnSharedNetwork = memoized((scope: ServiceScope): boolean => {
  const used = lookupsOf(scope).sharedNetworks()
  return scope.spec.task.networks.some(
    ({ target }) =>
      !isNodeNetwork(target) &&
      (used.has(target) ||
        attachmentNeeds(target, scope).some((grant) => grant.startsWith('network:'))),
  )
})

function sourceNeeds(source: string, { stack, spec, mount }: MountScope): readonly Grant[] {
  // Copies and restores write to a volume or directory even if the container does not.
  const isReadOnly =
    mount.readOnly &&
    !mount.bind?.readOnlyNonRecursive &&
    !isShared(mount) &&
    !wantsGroup(spec.labels)
  const access = isReadOnly ? '-ro' : ''
  if (mount.type === 'bind') return [`bind${access}:${plainPath(source)}`, ...templateNeeds(source)]
  if (source === '' || isPrefixed(source, stack, /^[\w.-]*$/)) return []
  // The managers record a pinned directory as a volume whose name is the path.
  const kind = source.includes('/') ? 'bind' : 'volume'
  return [`${kind}${access}:${source}`, ...templateNeeds(source)]
}

/** A mount below a shared one also appears on the node, where it hides the node's own files. */
export function isShared({ bind }: Mount): boolean {
  return /^r?shared$/.test(bind?.propagation ?? '')
}

/** Matches the templates whose values contain no "/" and cannot be chosen freely by the stack. */
const plainTemplates =
  /\{\{ *\.(Service\.(ID|Name)|Node\.(ID|Hostname)|Task\.(ID|Name|Slot)) *\}\}/g

/** Any other template can expand to any text, for example to the value of a label. */
function templateNeeds(text: string): readonly Grant[] {
  return when(text.replace(plainTemplates, '-').includes('{{'), 'security:templates')
}

/** Reports whether every expansion of a name has the stack's prefix and otherwise matches `rest`. */
function isPrefixed(name: string, stack: string, rest: RegExp): boolean {
  const hasPrefix = name.startsWith(`${stack}_`) || /^\{\{ *\.(Service|Task)\.Name *\}\}/.test(name)
  return hasPrefix && rest.test(name.replace(plainTemplates, '-'))
}

/** Formats a driver as "local device=:/srv o=addr=nas type=nfs", without its passwords. */
function formatDriver({ name, options }: SecretDriver): string {
  const quoted = (text: string): string => (/[\s"]/.test(text) ? JSON.stringify(text) : text)
  const words = Object.entries(options).map(([key, value]) => {
    const shown = /(password|token)$/.test(key)
      ? '*'
      : value.replace(/(?<=(^|,)pass(word)?=)[^,]*/g, '*')
    return `${key.includes('=') ? JSON.stringify(key) : quoted(key)}=${quoted(shown)}`
  })
  return [quoted(name), ...words.sort()].join(' ').trim()
}
