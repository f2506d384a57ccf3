// Converts the flags of `service create` to a service spec. Fields whose flags were not given are
// omitted, so that the manager's defaults apply. The caller resolves the names of networks, secrets
// and configs to IDs.

import { defined } from '../../../core/base/defined.ts'
import { parseMemoryBytes, parseNanoCpus } from '../../../core/base/quantity.ts'
import { parseDuration } from '../../../core/base/time.ts'
import { splitWords } from '../../../core/base/words.ts'
import { splitPorts } from '../../../core/spec/bound-ports.ts'
import { effectiveCapabilities } from '../../../core/spec/capabilities.ts'
import type {
  ContainerSpecJson,
  CredentialSpecJson,
  HealthJson,
  ModeJson,
  ResourcesJson,
  RestartPolicyJson,
  ServiceSpecJson,
  UpdateConfigJson,
} from '../api-json.ts'
import { type FlagValues, given } from '../flags/flags.ts'
import { invalid } from '../flags/invalid.ts'
import {
  checkDnsSearch,
  checkEnv,
  checkExtraHost,
  checkIp,
  cut,
  recordOf,
} from '../flags/key-value.ts'
import { parseMount } from '../flags/mount.ts'
import { parseFloat32, readInt, readUint } from '../flags/number.ts'
import { parsePorts } from '../flags/port.ts'
import { parseGenericResources, parsePlacementPreference, parseUlimit } from '../flags/process.ts'
import { parseCredentialSpec, parseNetwork } from '../flags/reference.ts'
import { parseSwapBytes, parseSwappiness } from '../flags/swap.ts'
import { compareText } from '../output/natural-order.ts'

/** The inputs from which a service spec is built. */
export interface SpecSources {
  readonly flags: FlagValues
  readonly image: string
  readonly args: readonly string[]
  /** The lines of all --env-file files, in order. */
  readonly envFile: readonly string[]
  readonly env: Readonly<Record<string, string | undefined>>
  /** The directory against which relative paths are resolved. */
  readonly directory: string
}

/** Builds the spec of a new service. Throws `invalid-argument` when flags contradict each other. */
export function buildServiceSpec(sources: SpecSources): ServiceSpecJson {
  const { flags } = sources
  const env = mergeEnv([...sources.envFile, ...envOf(flags, 'env', sources.env)])
  const health = healthOf(flags)
  const mode = modeOf(flags)
  const update = updateConfigOf(flags, 'update')
  const rollback = updateConfigOf(flags, 'rollback')
  const isJob = mode.ReplicatedJob !== undefined || mode.GlobalJob !== undefined
  if (isJob && (update ?? rollback) !== undefined) {
    throw invalid('update and rollback configuration is not supported for jobs')
  }
  const ports = splitPorts(flags.all('publish').flatMap(parsePorts), recordOf(flags.all('label')))
  return prune({
    Name: flags.text('name'),
    Labels: ports.labels,
    TaskTemplate: prune({
      ContainerSpec: containerOf(sources, { env, health }),
      Resources: resourcesOf(flags),
      RestartPolicy: restartPolicyOf(flags),
      Placement: placementOf(flags),
      Networks: flags.all('network').map(parseNetwork),
      LogDriver: logDriverOf(flags),
      ForceUpdate: 0,
    }),
    Mode: mode,
    UpdateConfig: update,
    RollbackConfig: rollback,
    EndpointSpec: prune({
      Mode: (flags.text('endpoint-mode') || 'vip').toLowerCase(),
      Ports: ports.open,
    }),
  })
}

/** An object whose fields may be missing, but never undefined. */
export type Pruned<T> = { [K in keyof T]?: Exclude<T[K], undefined> }

/**
 * Removes fields whose value is undefined, an empty string or an empty list, because the API's JSON
 * omits such fields. Numbers, booleans and objects are kept.
 */
export function prune<T extends object>(object: T): Pruned<T> {
  const kept = Object.entries(object).filter(
    ([, value]) =>
      value !== undefined && value !== '' && !(Array.isArray(value) && value.length === 0),
  )
  return Object.fromEntries(kept) as Pruned<T>
}

/** Works like `prune`, but also removes fields that are 0 or false. */
export function pruneZeros<T extends object>(object: T): Pruned<T> {
  const kept = Object.entries(prune(object)).filter(([, value]) => value !== 0 && value !== false)
  return Object.fromEntries(kept) as Pruned<T>
}

function containerOf(
  { flags, image, args, directory }: SpecSources,
  parts: { readonly env: readonly string[]; readonly health: HealthJson | undefined },
): ContainerSpecJson {
  const capabilities = effectiveCapabilities({
    add: flags.all('cap-add'),
    drop: flags.all('cap-drop'),
  })
  const credentials = flags.text('credential-spec')
  const container = pruneZeros({
    Image: image,
    Labels: nonEmpty(recordOf(flags.all('container-label'))),
    Command: splitWords(flags.text('entrypoint')),
    Args: args,
    Hostname: flags.text('hostname'),
    Env: parts.env,
    Dir: flags.text('workdir'),
    User: flags.text('user'),
    Groups: flags.all('group'),
    Privileges: credentials === '' ? undefined : privilegesOf(parseCredentialSpec(credentials)),
    StopSignal: flags.text('stop-signal'),
    TTY: flags.isOn('tty'),
    ReadOnly: flags.isOn('read-only'),
    Mounts: flags.all('mount').map((text) => parseMount(text, directory)),
    Healthcheck: parts.health,
    Hosts: flags.all('host').map(swarmHost),
    DNSConfig: prune({
      Nameservers: flags.all('dns').map(checkIp),
      Search: flags.all('dns-search').map(checkDnsSearch),
      Options: flags.all('dns-option'),
    }),
    Isolation: flags.text('isolation'),
    Sysctls: nonEmpty(recordOf(flags.all('sysctl'))),
    CapabilityAdd: capabilities.add,
    CapabilityDrop: capabilities.drop,
    Ulimits: ulimitsOf(flags.all('ulimit')),
    OomScoreAdj: readInt(flags.text('oom-score-adj') || '0'),
    ShmSize: given(flags, 'shm-size', parseMemoryBytes),
  })
  // A grace period of 0 and `Init: false` must be sent, because the daemon would otherwise apply
  // its defaults.
  return prune({
    ...container,
    Init: flags.isOn('init'),
    StopGracePeriod: given(flags, 'stop-grace-period', parseDuration),
  })
}

/** Returns a Privileges object that contains only a credential spec. */
export function privilegesOf(credentials: CredentialSpecJson) {
  return { CredentialSpec: credentials, SELinuxContext: null, NoNewPrivileges: false }
}

function nonEmpty<T extends object>(record: T): T | undefined {
  return Object.keys(record).length === 0 ? undefined : record
}

/**
 * Returns the environment variables given by a flag. A name without a value takes its value from
 * `env`.
 */
export function envOf(
  flags: FlagValues,
  name: string,
  env: Readonly<Record<string, string | undefined>>,
): readonly string[] {
  return flags.all(name).map((text) => checkEnv(text, env))
}

/** Removes duplicate variables. The last value of each name wins. */
function mergeEnv(variables: readonly string[]): readonly string[] {
  let merged: string[] = []
  for (const variable of variables) {
    if (merged.includes(variable)) continue
    const name = `${cut(variable, '=').before}=`
    merged = [...merged.filter((one) => !one.startsWith(name)), variable]
  }
  return merged
}

/** Converts `host:ip` to Swarm's format, `ip host`. */
export function swarmHost(text: string): string {
  const { before, after } = cut(checkExtraHost(text), ':')
  return `${after} ${before}`
}

/** Parses --ulimit values and sorts them by name. If a name is repeated, its last value is used. */
export function ulimitsOf(texts: readonly string[]) {
  const byName = new Map(texts.map(parseUlimit).map((limit) => [limit.Name, limit]))
  return [...byName.values()].toSorted((one, other) => compareText(one.Name, other.Name))
}

function resourcesOf(flags: FlagValues): ResourcesJson {
  return {
    Limits: pruneZeros({
      NanoCPUs: given(flags, 'limit-cpu', parseNanoCpus),
      MemoryBytes: given(flags, 'limit-memory', parseMemoryBytes),
      Pids: given(flags, 'limit-pids', readInt),
    }),
    Reservations: pruneZeros({
      NanoCPUs: given(flags, 'reserve-cpu', parseNanoCpus),
      MemoryBytes: given(flags, 'reserve-memory', parseMemoryBytes),
      GenericResources: parseGenericResources(flags.all('generic-resource')),
    }),
    ...swapOf(flags),
  }
}

/** Returns the swap settings that the flags give. Zero is a value of its own for both. */
export function swapOf(flags: FlagValues): Pick<ResourcesJson, 'SwapBytes' | 'MemorySwappiness'> {
  return defined({
    SwapBytes: given(flags, 'memory-swap', parseSwapBytes),
    MemorySwappiness: given(flags, 'memory-swappiness', parseSwappiness),
  })
}

/** Swarm's default restart policy. The --restart-* flags override its fields. */
export const restartDefaults: RestartPolicyJson = {
  Condition: 'any',
  Delay: 5_000_000_000,
  MaxAttempts: 0,
}

/** Returns the restart policy fields that were set by --restart-* flags. */
export function restartFlags(flags: FlagValues): RestartPolicyJson {
  return prune({
    Condition: given(flags, 'restart-condition', String),
    Delay: given(flags, 'restart-delay', parseDuration),
    MaxAttempts: given(flags, 'restart-max-attempts', readUint),
    Window: given(flags, 'restart-window', parseDuration),
  })
}

function restartPolicyOf(flags: FlagValues): RestartPolicyJson | undefined {
  const set = restartFlags(flags)
  return Object.keys(set).length === 0 ? undefined : { ...restartDefaults, ...set }
}

function placementOf(flags: FlagValues) {
  return pruneZeros({
    Constraints: flags.all('constraint'),
    Preferences: flags.all('placement-pref').map(parsePlacementPreference),
    MaxReplicas: readUint(flags.text('replicas-max-per-node') || '0'),
  })
}

/**
 * Returns the log driver given by --log-driver and --log-opt, or undefined if no driver is named.
 */
export function logDriverOf(flags: FlagValues) {
  const name = flags.text('log-driver')
  if (name === '') return undefined
  return prune({ Name: name, Options: nonEmpty(recordOf(flags.all('log-opt'))) })
}

/** Flags that change the health check. */
export const healthFlags = [
  'health-cmd',
  'health-interval',
  'health-timeout',
  'health-retries',
  'health-start-period',
  'health-start-interval',
]

/**
 * Returns the health check that the flags describe, or undefined to use the image's health check.
 */
export function healthOf(flags: FlagValues): HealthJson | undefined {
  const isSet = healthFlags.some((name) => flags.isSet(name) && flags.text(name) !== '')
  if (flags.isOn('no-healthcheck')) {
    if (isSet) throw invalid('--no-healthcheck conflicts with --health-* options')
    return { Test: ['NONE'] }
  }
  if (!isSet) return undefined
  const command = flags.text('health-cmd')
  const retries = given(flags, 'health-retries', readInt)
  if (retries !== undefined && retries < 0) throw invalid('--health-retries cannot be negative')
  return pruneZeros({
    Test: command === '' ? [] : ['CMD-SHELL', command],
    Interval: given(flags, 'health-interval', parseDuration),
    Timeout: given(flags, 'health-timeout', parseDuration),
    StartPeriod: given(flags, 'health-start-period', parseDuration),
    StartInterval: given(flags, 'health-start-interval', parseDuration),
    Retries: retries,
  })
}

function modeOf(flags: FlagValues): ModeJson {
  const mode = flags.text('mode')
  const replicas = given(flags, 'replicas', readUint)
  const concurrent = given(flags, 'max-concurrent', readUint)
  const perNode = readUint(flags.text('replicas-max-per-node') || '0')
  const refuse = (name: string, isGiven: boolean, modes: string): void => {
    if (isGiven) throw invalid(`${name} can only be used with ${modes} mode`)
  }
  switch (mode) {
    case 'global':
      refuse('replicas', replicas !== undefined, 'replicated or replicated-job')
      refuse('replicas-max-per-node', perNode > 0, 'replicated or replicated-job')
      refuse('max-concurrent', concurrent !== undefined, 'replicated-job')
      return { Global: {} }
    case 'replicated':
      refuse('max-concurrent', concurrent !== undefined, 'replicated-job')
      return { Replicated: prune({ Replicas: replicas }) }
    case 'replicated-job':
      return {
        ReplicatedJob: prune({ MaxConcurrent: concurrent ?? replicas, TotalCompletions: replicas }),
      }
    case 'global-job':
      refuse('replicas-max-per-node', perNode > 0, 'replicated or replicated-job')
      refuse('max-concurrent', concurrent !== undefined, 'replicated-job')
      refuse('replicas', replicas !== undefined, 'replicated or replicated-job')
      return { GlobalJob: {} }
    default:
      throw invalid(`Unknown mode: ${mode}, only replicated and global supported`)
  }
}

/**
 * Swarm's default update and rollback configuration. The --update-* and --rollback-* flags override
 * its fields.
 */
export const updateDefaults: UpdateConfigJson = {
  Parallelism: 1,
  FailureAction: 'pause',
  Monitor: 5_000_000_000,
  MaxFailureRatio: 0,
  Order: 'stop-first',
}

/** Returns the configuration fields that were set by `--update-*` or `--rollback-*` flags. */
export function updateFlags(flags: FlagValues, kind: 'update' | 'rollback'): UpdateConfigJson {
  return prune({
    Parallelism: given(flags, `${kind}-parallelism`, readUint),
    Delay: given(flags, `${kind}-delay`, parseDuration),
    FailureAction: given(flags, `${kind}-failure-action`, String),
    Monitor: given(flags, `${kind}-monitor`, parseDuration),
    MaxFailureRatio: given(flags, `${kind}-max-failure-ratio`, parseFloat32),
    Order: given(flags, `${kind}-order`, String),
  })
}

/** Removes the empty fields of an update configuration, as the API's JSON does. */
export function tidyUpdateConfig(config: UpdateConfigJson): UpdateConfigJson {
  const { Delay, Monitor, ...others } = config
  return prune({
    ...others,
    Delay: Delay === 0 ? undefined : Delay,
    Monitor: Monitor === 0 ? undefined : Monitor,
  })
}

function updateConfigOf(
  flags: FlagValues,
  kind: 'update' | 'rollback',
): UpdateConfigJson | undefined {
  const set = updateFlags(flags, kind)
  if (Object.keys(set).length === 0) return undefined
  return tidyUpdateConfig({ ...updateDefaults, ...set })
}
