// Applies the flags of `service update` to a service's current spec. The `--x-add` and `--x-rm`
// flags change single entries of lists and maps, and all other flags replace a field. Lists are
// sorted, because a different order alone would count as a change and restart the tasks.

import { defined } from '../../../core/base/defined.ts'
import { parseMemoryBytes, parseNanoCpus } from '../../../core/base/quantity.ts'
import { parseDuration } from '../../../core/base/time.ts'
import { splitWords } from '../../../core/base/words.ts'
import type { BoundPort } from '../../../core/object/service.ts'
import {
  parseBoundPorts,
  plainPort,
  portsLabel,
  splitPorts,
} from '../../../core/spec/bound-ports.ts'
import { normalCapability } from '../../../core/spec/capabilities.ts'
import type {
  ContainerSpecJson,
  GenericResourceJson,
  HealthJson,
  MountJson,
  PlacementJson,
  PortJson,
  ResourcesJson,
  ServiceSpecJson,
  TaskSpecJson,
} from '../api-json.ts'
import { type FlagValues, given } from '../flags/flags.ts'
import { invalid } from '../flags/invalid.ts'
import { checkDnsSearch, checkIp, cut, recordOf } from '../flags/key-value.ts'
import { parseMount } from '../flags/mount.ts'
import { readInt, readUint } from '../flags/number.ts'
import { formatPort, parsePorts } from '../flags/port.ts'
import { parseGenericResources, parsePlacementPreference, parseUlimit } from '../flags/process.ts'
import { compareText } from '../output/natural-order.ts'
import {
  envOf,
  healthFlags,
  logDriverOf,
  prune,
  pruneZeros,
  restartDefaults,
  restartFlags,
  swapOf,
  swarmHost,
  tidyUpdateConfig,
  updateDefaults,
  updateFlags,
} from './service-spec.ts'

/** The inputs of an update, other than the current spec. */
export interface UpdateSources {
  readonly flags: FlagValues
  readonly env: Readonly<Record<string, string | undefined>>
  readonly directory: string
}

/**
 * Returns a copy of `spec` with the flags applied. The caller handles networks, secrets, configs
 * and credential specs, because those need ID lookups. Throws `invalid-argument`.
 */
export function updateServiceSpec(spec: ServiceSpecJson, sources: UpdateSources): ServiceSpecJson {
  const { flags } = sources
  const task = spec.TaskTemplate ?? {}
  const labelled = {
    ...spec,
    ...labelsChange(flags, { name: 'label', field: 'Labels', old: spec.Labels }),
  }
  return {
    ...labelled,
    TaskTemplate: updateTask(task, sources),
    ...modeChange(spec, flags),
    ...updateConfigChange(spec, flags),
    ...endpointChange(labelled, flags),
  }
}

function updateTask(task: TaskSpecJson, sources: UpdateSources): TaskSpecJson {
  const { flags } = sources
  const restart = restartFlags(flags)
  const hasRestart = Object.keys(restart).length > 0
  const driver = flags.isSet('log-driver') ? logDriverOf(flags) : undefined
  return {
    ...task,
    ContainerSpec: updateContainer(task.ContainerSpec ?? {}, sources),
    ...resourcesChange(task.Resources, flags),
    ...(hasRestart
      ? { RestartPolicy: { ...(task.RestartPolicy ?? restartDefaults), ...restart } }
      : {}),
    ...placementChange(task.Placement, flags),
    ...defined({ LogDriver: driver }),
    ...(flags.isOn('force') ? { ForceUpdate: (task.ForceUpdate ?? 0) + 1 } : {}),
  }
}

function updateContainer(container: ContainerSpecJson, sources: UpdateSources): ContainerSpecJson {
  const { flags } = sources
  const text = (flag: string): string | undefined => given(flags, flag, String)
  const switchOf = (flag: string): boolean | undefined =>
    flags.isSet(flag) ? flags.isOn(flag) : undefined
  const changes = {
    ...labelsChange(flags, { name: 'container-label', field: 'Labels', old: container.Labels }),
    ...labelsChange(flags, { name: 'sysctl', field: 'Sysctls', old: container.Sysctls }),
    ...defined({
      Image: text('image'),
      Args: given(flags, 'args', splitWords),
      Command: given(flags, 'entrypoint', splitWords),
      Dir: text('workdir'),
      User: text('user'),
      Hostname: text('hostname'),
      Isolation: text('isolation'),
      StopSignal: text('stop-signal'),
      TTY: switchOf('tty'),
      ReadOnly: switchOf('read-only'),
      OomScoreAdj: given(flags, 'oom-score-adj', readInt),
    }),
    Env: updateEnv(container.Env ?? [], sources),
    Mounts: updateMounts(container.Mounts ?? [], sources),
    Ulimits: updateUlimits(container, flags),
    ...groupsChange(container, flags),
    ...hostsChange(container, flags),
    ...capabilitiesChange(container, flags),
    ...healthChange(container, flags),
  }
  // Empty fields are omitted, as in the API's JSON. The fields that follow the `pruneZeros` call
  // are kept even if they are zero or empty, because those values are meaningful.
  return {
    ...pruneZeros({ ...container, ...changes }),
    ...defined({
      Init: switchOf('init') ?? container.Init,
      ShmSize: given(flags, 'shm-size', parseMemoryBytes) ?? container.ShmSize,
      StopGracePeriod:
        given(flags, 'stop-grace-period', parseDuration) ?? container.StopGracePeriod,
    }),
    ...dnsChange(container, flags),
  }
}

/**
 * Applies `--NAME-add key=value` and `--NAME-rm key` to a record. Returns no change if neither flag
 * is given.
 */
function labelsChange<Field extends string>(
  flags: FlagValues,
  labels: {
    readonly name: string
    readonly field: Field
    readonly old: Readonly<Record<string, string>> | undefined
  },
): { [K in Field]?: Record<string, string> } {
  const [add, remove] = [`${labels.name}-add`, `${labels.name}-rm`]
  if (!flags.isSet(add, remove)) return {}
  const removed = new Set(flags.all(remove).map((text) => cut(text, '=').before))
  const kept = Object.entries(labels.old ?? {}).filter(([key]) => !removed.has(key))
  const record = { ...Object.fromEntries(kept), ...recordOf(flags.all(add)) }
  const isMissing = labels.field !== 'Labels' || labels.name !== 'label'
  if (isMissing && Object.keys(record).length === 0) {
    return { [labels.field]: undefined } as { [K in Field]?: Record<string, string> }
  }
  return { [labels.field]: record } as { [K in Field]?: Record<string, string> }
}

function updateEnv(old: readonly string[], { flags, env }: UpdateSources): readonly string[] {
  const removed = flags.all('env-rm')
  const variables = new Map<string, string>()
  for (const variable of [
    ...old.filter((one) => !removed.includes(cut(one, '=').before)),
    ...envOf(flags, 'env-add', env),
  ]) {
    variables.set(cut(variable, '=').before, variable)
  }
  return [...variables.values()]
}

function updateMounts(
  old: readonly MountJson[],
  { flags, directory }: UpdateSources,
): readonly MountJson[] {
  const byTarget = new Map<string, MountJson>()
  for (const text of flags.all('mount-add')) {
    const mount = parseMount(text, directory)
    if (byTarget.has(mount.Target ?? '')) throw invalid('duplicate mount target')
    byTarget.set(mount.Target ?? '', mount)
  }
  for (const mount of old) {
    if (!byTarget.has(mount.Target ?? '')) byTarget.set(mount.Target ?? '', mount)
  }
  for (const target of flags.all('mount-rm')) byTarget.delete(target)
  return [...byTarget.values()].toSorted(
    (one, other) =>
      compareText(one.Source ?? '', other.Source ?? '') ||
      compareText(one.Target ?? '', other.Target ?? ''),
  )
}

function updateUlimits(container: ContainerSpecJson, flags: FlagValues) {
  const byName = new Map((container.Ulimits ?? []).map((limit) => [limit.Name, limit]))
  for (const text of flags.all('ulimit-rm')) byName.delete(cut(text, '=').before)
  for (const limit of flags.all('ulimit-add').map(parseUlimit)) byName.set(limit.Name, limit)
  return [...byName.values()].toSorted((one, other) => compareText(one.Name, other.Name))
}

function groupsChange(container: ContainerSpecJson, flags: FlagValues) {
  if (!flags.isSet('group-add', 'group-rm')) return {}
  const groups = [...(container.Groups ?? []), ...flags.all('group-add')]
  return { Groups: without(groups, flags.all('group-rm')).toSorted() }
}

function without(list: readonly string[], removed: readonly string[]): readonly string[] {
  return list.filter((one) => !removed.includes(one))
}

function dnsChange(container: ContainerSpecJson, flags: FlagValues) {
  const names = ['dns-add', 'dns-rm', 'dns-option-add', 'dns-option-rm', 'dns-search-add']
  if (!flags.isSet(...names, 'dns-search-rm')) return {}
  const old = container.DNSConfig ?? {}
  const list = (name: string, before: readonly string[], read: (text: string) => string) => {
    const all = [...new Set([...before, ...flags.all(`${name}-add`).map(read)])]
    return without(all, flags.all(`${name}-rm`)).toSorted()
  }
  return {
    DNSConfig: prune({
      Nameservers: list('dns', old.Nameservers ?? [], checkIp),
      Search: list('dns-search', old.Search ?? [], checkDnsSearch),
      Options: list('dns-option', old.Options ?? [], String),
    }),
  }
}

/**
 * Applies --host-add and --host-rm to the container's /etc/hosts entries, which have the form `ip
 * name alias...`. `--host-rm name:ip` removes the name only from entries with that IP address.
 * `--host-rm name` removes it from all entries.
 */
function hostsChange(container: ContainerSpecJson, flags: FlagValues) {
  if (!flags.isSet('host-add', 'host-rm')) return {}
  const removals = flags.all('host-rm').map((text) => cut(text, ':'))
  const kept = (container.Hosts ?? []).flatMap((entry) => {
    const [ip = '', ...names] = entry.trim().split(/\s+/)
    const left = names.filter(
      (name) =>
        !removals.some(({ before, after }) => before === name && (after === '' || after === ip)),
    )
    return left.length === 0 ? [] : [`${ip} ${left.join(' ')}`]
  })
  return { Hosts: [...new Set([...kept, ...flags.all('host-add').map(swarmHost)])] }
}

/**
 * Applies --cap-add and --cap-drop to the lists of added and dropped capabilities. The two flags
 * cancel each other. For example, adding a capability that was dropped earlier removes it from the
 * drop list, and does not put it on the add list. The value RESET empties a list before the other
 * values are applied.
 */
function capabilitiesChange(container: ContainerSpecJson, flags: FlagValues) {
  if (!flags.isSet('cap-add', 'cap-drop')) return {}
  let [added, dropped] = [container.CapabilityAdd, container.CapabilityDrop].map(
    (list) => new Set((list ?? []).map(normalCapability)),
  ) as [Set<string>, Set<string>]
  const [toAdd, toDrop] = ['cap-add', 'cap-drop'].map(
    (name) => new Set(flags.all(name).map(normalCapability)),
  ) as [Set<string>, Set<string>]
  if (toAdd.delete('RESET')) added = new Set()
  if (toDrop.delete('RESET')) dropped = new Set()
  for (const one of toDrop) {
    if (!toAdd.has(one) && !added.delete(one)) dropped.add(one)
  }
  for (const one of toAdd) if (!dropped.delete(one)) added.add(one)
  const listOf = (set: ReadonlySet<string>): readonly string[] =>
    set.has('ALL') ? ['ALL'] : [...set].toSorted()
  return { CapabilityAdd: listOf(added), CapabilityDrop: listOf(dropped) }
}

function healthChange(
  container: ContainerSpecJson,
  flags: FlagValues,
): { Healthcheck?: HealthJson } {
  if (!flags.isSet('no-healthcheck', ...healthFlags)) return {}
  if (flags.isOn('no-healthcheck')) {
    if (flags.isSet(...healthFlags)) {
      throw invalid('--no-healthcheck conflicts with --health-* options')
    }
    return { Healthcheck: { Test: ['NONE'] } }
  }
  const old = container.Healthcheck ?? {}
  const test = old.Test?.[0] === 'NONE' ? [] : (old.Test ?? [])
  const command = flags.text('health-cmd')
  const changed = defined({
    Test: flags.isSet('health-cmd') ? (command === '' ? [] : ['CMD-SHELL', command]) : test,
    Interval: given(flags, 'health-interval', parseDuration),
    Timeout: given(flags, 'health-timeout', parseDuration),
    StartPeriod: given(flags, 'health-start-period', parseDuration),
    StartInterval: given(flags, 'health-start-interval', parseDuration),
    Retries: given(flags, 'health-retries', readInt),
  })
  return { Healthcheck: pruneZeros({ ...old, ...changed }) }
}

function resourcesChange(
  old: ResourcesJson | undefined,
  flags: FlagValues,
): { Resources?: ResourcesJson } {
  const limits = defined({
    NanoCPUs: given(flags, 'limit-cpu', parseNanoCpus),
    MemoryBytes: given(flags, 'limit-memory', parseMemoryBytes),
    Pids: given(flags, 'limit-pids', readInt),
  })
  const reservations = defined({
    NanoCPUs: given(flags, 'reserve-cpu', parseNanoCpus),
    MemoryBytes: given(flags, 'reserve-memory', parseMemoryBytes),
    GenericResources: genericChange(old?.Reservations?.GenericResources ?? [], flags),
  })
  const swap = swapOf(flags)
  if (Object.keys({ ...limits, ...reservations, ...swap }).length === 0) return {}
  // A swap limit requires a memory limit, so it is removed together with that limit.
  const { SwapBytes: _, ...withoutSwap } = old ?? {}
  return {
    Resources: {
      ...(limits.MemoryBytes === 0 ? withoutSwap : old),
      ...swap,
      Limits: pruneZeros({ ...old?.Limits, ...limits }),
      Reservations: pruneZeros({ ...old?.Reservations, ...reservations }),
    },
  }
}

function genericChange(
  old: readonly GenericResourceJson[],
  flags: FlagValues,
): readonly GenericResourceJson[] | undefined {
  if (!flags.isSet('generic-resource-add', 'generic-resource-rm')) return undefined
  const kindOf = (one: GenericResourceJson): string => one.DiscreteResourceSpec?.Kind ?? ''
  const byKind = new Map(old.map((one) => [kindOf(one), one]))
  for (const one of parseGenericResources(flags.all('generic-resource-add'))) {
    byKind.set(kindOf(one), one)
  }
  for (const kind of flags.all('generic-resource-rm')) {
    if (!byKind.delete(kind)) {
      throw invalid(`could not find generic-resource \`${kind}\` to remove it`)
    }
  }
  return [...byKind.values()]
}

function placementChange(
  old: PlacementJson | undefined,
  flags: FlagValues,
): { Placement?: PlacementJson } {
  const hasConstraints = flags.isSet('constraint-add', 'constraint-rm')
  const hasPreferences = flags.isSet('placement-pref-add', 'placement-pref-rm')
  const perNode = given(flags, 'replicas-max-per-node', readUint)
  if (!hasConstraints && !hasPreferences && perNode === undefined) return {}
  const constraints = [...(old?.Constraints ?? []), ...flags.all('constraint-add')]
  const removed = flags.all('placement-pref-rm').map(parsePlacementPreference)
  const preferences = (old?.Preferences ?? []).filter(
    (one) =>
      !removed.some((other) => other.Spread?.SpreadDescriptor === one.Spread?.SpreadDescriptor),
  )
  return {
    Placement: pruneZeros({
      ...old,
      ...(hasConstraints
        ? { Constraints: without(constraints, flags.all('constraint-rm')).toSorted() }
        : {}),
      ...(hasPreferences
        ? {
            Preferences: [
              ...preferences,
              ...flags.all('placement-pref-add').map(parsePlacementPreference),
            ],
          }
        : {}),
      ...defined({ MaxReplicas: perNode }),
    }),
  }
}

function modeChange(spec: ServiceSpecJson, flags: FlagValues): Pick<ServiceSpecJson, 'Mode'> {
  const replicas = given(flags, 'replicas', readUint)
  const concurrent = given(flags, 'max-concurrent', readUint)
  if (replicas === undefined && concurrent === undefined) return {}
  const job = spec.Mode?.ReplicatedJob
  if (job !== undefined) {
    const changes = defined({ TotalCompletions: replicas, MaxConcurrent: concurrent })
    return { Mode: { ReplicatedJob: { ...job, ...changes } } }
  }
  if (concurrent !== undefined) {
    throw invalid('max-concurrent can only be used with replicated-job mode')
  }
  if (spec.Mode?.Replicated === undefined) {
    throw invalid('replicas can only be used with replicated mode')
  }
  return { Mode: { Replicated: defined({ Replicas: replicas }) } }
}

function updateConfigChange(
  spec: ServiceSpecJson,
  flags: FlagValues,
): Pick<ServiceSpecJson, 'UpdateConfig' | 'RollbackConfig'> {
  const [update, rollback] = [updateFlags(flags, 'update'), updateFlags(flags, 'rollback')]
  return {
    ...(Object.keys(update).length === 0
      ? {}
      : {
          UpdateConfig: tidyUpdateConfig({ ...(spec.UpdateConfig ?? updateDefaults), ...update }),
        }),
    ...(Object.keys(rollback).length === 0
      ? {}
      : {
          RollbackConfig: tidyUpdateConfig({
            ...(spec.RollbackConfig ?? updateDefaults),
            ...rollback,
          }),
        }),
  }
}

function endpointChange(
  spec: ServiceSpecJson,
  flags: FlagValues,
): Pick<ServiceSpecJson, 'EndpointSpec' | 'Labels'> {
  const hasPorts = flags.isSet('publish-add', 'publish-rm')
  if (!hasPorts && !flags.isSet('endpoint-mode')) return {}
  const old = spec.EndpointSpec ?? {}
  const { [portsLabel]: label = '', ...others } = spec.Labels ?? {}
  const before = [...(old.Ports ?? []), ...parseBoundPorts(label).map(boundPortJson)]
  const { open, labels } = splitPorts(updatePorts(before, flags), others)
  return {
    ...(hasPorts && (label !== '' || portsLabel in labels) ? { Labels: labels } : {}),
    EndpointSpec: prune({
      ...old,
      ...defined({ Mode: given(flags, 'endpoint-mode', String) }),
      ...(hasPorts ? { Ports: open } : {}),
    }),
  }
}

function boundPortJson(port: BoundPort): PortJson {
  return {
    Protocol: port.protocol,
    TargetPort: port.targetPort,
    ...defined({ PublishedPort: port.publishedPort }),
    PublishMode: plainPort(port).publishMode,
    HostIp: port.hostAddress,
  }
}

/**
 * Applies --publish-add and --publish-rm. A port to remove is matched by its target, protocol and
 * mode, regardless of its published port. If the flag names an address, the address must match too.
 */
function updatePorts(old: readonly PortJson[], flags: FlagValues): readonly PortJson[] {
  const removed = flags.all('publish-rm').flatMap(parsePorts)
  const isRemoved = (port: PortJson): boolean =>
    removed.some(
      (one) =>
        one.TargetPort === port.TargetPort &&
        (one.HostIp === undefined || one.HostIp === port.HostIp) &&
        one.Protocol === (port.Protocol || 'tcp') &&
        one.PublishMode === (port.PublishMode || 'ingress'),
    )
  const before = new Map(old.map((port) => [formatPort(port), port]))
  const added = flags.all('publish-add').flatMap(parsePorts)
  return [
    ...[...before.values()].filter((port) => !isRemoved(port)),
    ...added.filter((port) => !before.has(formatPort(port))),
  ].toSorted((one, other) => compareText(formatPort(one), formatPort(other)))
}
