// Converts a Compose file to the API requests for its networks, secrets, configs and services. The
// JSON matches what `docker stack deploy` sends, field by field.
//
// Each object's name is prefixed with the stack name ("shop_db"), and a label with the stack name
// lets later commands find the object. Unlike Docker, Skep supports `devices`, `privileged`,
// `pull_policy` and `depends_on`, which become service labels. docs/compose.md lists all supported
// keys.

import { defined } from '../base/defined.ts'
import { parseMemoryBytes } from '../base/quantity.ts'
import { dependsOnLabel, formatDependencies } from '../object/dependency.ts'
import { hostSecretsOf } from '../object/domains/host-labels.ts'
import { addressLabel } from '../object/fixed-address.ts'
import { privilegedLabel } from '../object/host-access.ts'
import { eachNodeParallelism } from '../object/node-scope.ts'
import { pullPolicyLabel } from '../object/pull-policy.ts'
import { emptyTemplate } from '../object/secret.ts'
import { imageLabel } from '../object/stack.ts'
import { scopedName, secretName } from '../object/stack-names.ts'
import { splitPorts } from '../spec/bound-ports.ts'
import { effectiveCapabilities } from '../spec/capabilities.ts'
import type {
  ComposeFile,
  ComposeFileReference,
  ComposeNetwork,
  ComposeObject,
  ComposeService,
  ComposeUlimit,
  ComposeUpdateConfig,
  HealthCheck,
} from './compose-file.ts'
import { isAwaitedToComplete, startOrder } from './depends-on.ts'
import { constraintsOf, eachNodeLabels, runsOnEachNode } from './each-node.ts'
import { appliedOptions } from './ignored.ts'
import { type DocumentPath, errorAt } from './place.ts'
import { securityPrivileges } from './security-opt.ts'
import { addressLabelOf, reservedAddresses } from './service/fixed-addresses.ts'
import { hardwareLabels } from './service/hardware.ts'
import { macOptions } from './service/lan.ts'
import { entrypointOf, isRunOnce, lifecycleLabels, updateSettingsOf } from './service/lifecycle.ts'
import { withLiteralBraces } from './service/literal-braces.ts'
import { nameLabels, projectLabels, serviceAliases } from './service/names.ts'
import { canPublishPorts, modeNetworkOf, namespaceLabels } from './service/namespaces.ts'
import { servicePorts } from './service/ports.ts'
import { mounts } from './service-mounts.ts'
import { resources } from './service-resources.ts'
import {
  type Json,
  nanoseconds,
  prune,
  stackLabels,
  undefinedName,
  withTargetSecret,
} from './stack-json.ts'

/**
 * An object that a stack creates, with its name in the cluster and the request body that creates
 * it.
 */
export interface StackObject {
  /** The object's key in the Compose file. */
  readonly key: string
  readonly name: string
  readonly body: Json
}

/**
 * Returns the networks that the services use, in two groups: the networks that must be created, and
 * the names of the external networks.
 */
export function stackNetworks(
  stack: string,
  file: ComposeFile,
): { readonly own: readonly StackObject[]; readonly external: readonly string[] } {
  const used = new Set(
    Object.entries(file.services)
      .filter(([key]) => modeNetworkOf(file, key) === undefined)
      .flatMap(([, service]) => Object.keys(networksOf(service))),
  )
  const all = [...used].sort().map((key) => ({ key, network: file.networks?.[key] ?? {} }))
  const own = all.filter(({ network }) => network.external !== true)
  return {
    external: all
      .filter(({ network }) => network.external === true)
      .map(({ key, network }) => scopedName(stack, key, { name: network.name ?? key })),
    own: own.map(({ key, network }) => {
      const name = scopedName(stack, key, network)
      const { driver: ipam = '', config: pools = [] } = network.ipam ?? {}
      // An overlay network is the cluster-wide equivalent of a bridge network.
      const isBridge = network.driver === 'bridge'
      const usual = runsOnEachNode(file) ? 'bridge' : 'overlay'
      const driver = isBridge ? usual : (network.driver ?? usual)
      const body = {
        Name: name,
        Driver: driver,
        ...(driver !== 'overlay' && { Scope: 'swarm' }),
        Labels: stackLabels(stack, network.labels),
        ...prune({
          Internal: network.internal,
          Attachable: network.attachable ?? file.edition !== undefined,
          EnableIPv6: network.enable_ipv6,
          Options: appliedOptions(network, file),
          IPAM: prune({
            Driver: ipam,
            Config: pools.map((pool) =>
              addressPool(pool, reservedAddresses(file, key, pool.subnet)),
            ),
          }),
        }),
      }
      return { key, name, body }
    }),
  }
}

type AddressPool = NonNullable<NonNullable<ComposeNetwork['ipam']>['config']>[number]

function addressPool(pool: AddressPool, reserved: Readonly<Record<string, string>>): Json {
  return {
    Subnet: pool.subnet,
    ...prune({
      IPRange: pool.ip_range,
      Gateway: pool.gateway,
      AuxiliaryAddresses: { ...pool.aux_addresses, ...reserved },
    }),
  }
}

/**
 * Returns the secrets or configs that the stack creates. `data` returns the base64 contents for a
 * key.
 */
export function stackFiles(
  stack: string,
  objects: Readonly<Record<string, ComposeObject>> = {},
  data: (key: string) => string,
): readonly StackObject[] {
  return Object.entries(objects)
    .filter(([, object]) => object.external !== true)
    .map(([key, object]) => {
      const name = secretName(stack, key, object)
      const content = object.driver === undefined ? data(key) : undefined
      const isEmpty = content === ''
      const body = {
        Name: name,
        Labels: stackLabels(stack, object.labels),
        ...prune({
          Data: isEmpty ? btoa(emptyTemplate) : content,
          Driver: prune({ Name: object.driver, Options: object.driver_opts }),
          Templating: prune({ Name: object.template_driver || (isEmpty ? 'golang' : undefined) }),
        }),
      }
      return { key, name, body }
    })
}

/** The inputs that are needed to convert a Compose service to a service spec. */
export interface ServiceContext {
  readonly stack: string
  readonly file: ComposeFile
  /**
   * The name and ID that each secret or config has in the cluster, indexed by its key in the
   * Compose file.
   */
  readonly secrets: ReadonlyMap<string, NamedId>
  readonly configs: ReadonlyMap<string, NamedId>
  /** The image with its tag, and with its digest if the registry supplied one. */
  readonly image: string
  readonly platforms?: readonly unknown[]
  /** Returns the base64 contents of a seccomp profile that security_opt names. */
  readonly seccompProfile?: (path: string) => string
  /**
   * Whether the service is already deployed in replicated mode. An update cannot turn such a
   * service into a job.
   */
  readonly hasReplicas?: boolean
}

export interface NamedId {
  readonly name: string
  readonly id: string
}

/**
 * Returns the spec of one service in the file. Throws `invalid-argument` with the path of an invalid
 * value.
 */
export function stackService(key: string, around: ServiceContext): Json {
  const { stack, file } = around
  const service = file.services[key] ?? {}
  const deploy = service.deploy ?? {}
  const place = ['services', key]
  const isJob = isImpliedJob(key, around)
  const isInWaves = runsOnEachNode(file) && modeName(key, around) === 'global'
  const ports = splitPorts(
    servicePorts(canPublishPorts(file, key) ? service : {}),
    withTargetSecret(deploy.labels ?? {}, around),
  )
  return {
    Name: scopedName(stack, key),
    Labels: {
      ...stackLabels(stack, ports.labels),
      ...namespaceLabels(key, around),
      [imageLabel]: service.image ?? '',
      ...eachNodeLabels(file),
      ...nameLabels(key, around),
      ...lifecycleLabels(file, service, isJob),
      ...prune({
        ...hardwareLabels(service, place),
        [privilegedLabel]: service.privileged === true ? 'true' : '',
        [pullPolicyLabel]: pullPolicy(service),
        // If the user wrote the dependency label explicitly, the label takes precedence over
        // `depends_on`. The label can express more than the plain `depends_on` list that `docker
        // stack` accepts.
        [dependsOnLabel]: deploy.labels?.[dependsOnLabel] ?? dependencies(key, around),
        ...hostSecretLabels(service, around),
        [addressLabel]: addressLabelOf(file, key),
      }),
    },
    TaskTemplate: {
      ContainerSpec: withLiteralBraces(container(key, service, around), file),
      Resources: resources(service, place),
      ...defined({ RestartPolicy: restartPolicy(service, place, { file, isJob }) }),
      Placement: prune({
        Constraints: constraintsOf(file, key),
        Preferences: (deploy.placement?.preferences ?? []).map(({ spread }) => ({
          Spread: { SpreadDescriptor: spread ?? '' },
        })),
        MaxReplicas: deploy.placement?.max_replicas_per_node,
        Platforms: service.platform === undefined ? around.platforms : [platform(service.platform)],
      }),
      Networks: attachments(key, service, around),
      ...defined({
        LogDriver:
          service.logging &&
          prune({ Name: service.logging.driver, Options: service.logging.options }),
      }),
      ForceUpdate: 0,
    },
    Mode: mode(key, around),
    // A service without an explicit mode becomes a job if another service waits for it to complete.
    // Its update settings are dropped in that case.
    ...(isJob && deploy.mode === undefined
      ? {}
      : defined({
          UpdateConfig: updateConfig(updateSettingsOf(file, service), isInWaves),
          RollbackConfig: updateConfig(deploy.rollback_config, isInWaves),
        })),
    EndpointSpec: prune({
      Mode: deploy.endpoint_mode?.toLowerCase(),
      Ports: ports.open,
    }),
  }
}

/**
 * Returns the value of the depends-on label. The label lists the dependencies by their full service
 * names, which include the stack prefix.
 */
function dependencies(key: string, { stack, file }: ServiceContext): string {
  const all = startOrder(file).dependencies.get(key) ?? []
  return formatDependencies(all.map((one) => ({ ...one, service: scopedName(stack, one.service) })))
}

/**
 * Translates the host labels of the form `secret:KEY` or `dns:KEY`, replacing KEY with the name that
 * the secret has in the cluster. That name refers to the newest version of the secret. A label is
 * omitted if it does not name a secret that the Compose file defines.
 */
function hostSecretLabels(
  { deploy }: ComposeService,
  { stack, file: { secrets = {} } }: ServiceContext,
): Readonly<Record<string, string>> {
  const labels = Object.entries(hostSecretsOf(deploy?.labels ?? {}))
    .filter(([, key]) => Object.hasOwn(secrets, key))
    .map(([label, key]) => {
      const secret = secrets[key]
      const name = secret?.external === true ? (secret.name ?? key) : secretName(stack, key, secret)
      const [prefix] = (deploy?.labels?.[label] ?? '').split(':')
      return [label, `${prefix}:${name}`] as const
    })
  return Object.fromEntries(labels)
}

function container(key: string, service: ComposeService, around: ServiceContext): Json {
  const capabilities = effectiveCapabilities({
    add: service.cap_add ?? [],
    drop: service.cap_drop ?? [],
  })
  const configs = references('configs', key, around)
  const dns = prune({
    Nameservers: service.dns,
    Search: service.dns_search,
    Options: service.dns_opt,
  })
  return {
    ...prune({
      Image: around.image,
      Labels: {
        ...stackLabels(around.stack, withTargetSecret(service.labels ?? {}, around)),
        ...projectLabels(key, around),
      },
      Command: entrypointOf(service),
      Args: service.command,
      Hostname: service.hostname,
      Env: Object.entries(service.environment ?? {})
        .map(([name, value]) => (value === null ? name : `${name}=${value}`))
        .sort(),
      Dir: service.working_dir,
      User: service.user,
      Groups: service.group_add,
    }),
    Privileges: {
      CredentialSpec: credentialSpec(key, service, around),
      SELinuxContext: null,
      NoNewPrivileges: false,
      ...securityPrivileges(service.security_opt ?? [], around.seccompProfile ?? (() => '')),
    },
    ...defined({
      Init: service.init,
      ShmSize: service.shm_size === undefined ? undefined : parseMemoryBytes(service.shm_size),
    }),
    ...prune({
      StopSignal: service.stop_signal,
      TTY: service.tty,
      OpenStdin: service.stdin_open,
      ReadOnly: service.read_only,
      Mounts: mounts(service, ['services', key], around),
    }),
    ...defined({
      StopGracePeriod: nanoseconds(service.stop_grace_period),
      Healthcheck:
        service.healthcheck &&
        healthCheck(service.healthcheck, ['services', key, 'healthcheck'], around.file),
    }),
    ...prune({
      Hosts: (service.extra_hosts ?? []).map(swarmHost),
      DNSConfig: dns,
      Secrets: references('secrets', key, around),
      Configs: configs,
      Isolation: service.isolation,
      Sysctls: service.sysctls,
      CapabilityAdd: capabilities.add,
      CapabilityDrop: capabilities.drop,
      Ulimits: Object.entries(service.ulimits ?? {}).map(ulimit),
      OomScoreAdj: service.oom_score_adj,
    }),
  }
}

/** Returns the value of the pull policy label, or '' for the default policy. */
function pullPolicy({ pull_policy: policy = '' }: ComposeService): string {
  if (policy === 'if_not_present') return 'missing'
  return policy === 'missing' || policy === 'never' ? policy : ''
}

/** Converts a platform such as "linux/arm64/v8" to the OS and architecture that nodes report. */
function platform(text: string): Json {
  const [system, architecture, variant = ''] = text.split('/')
  // The API has no field for the variant, but the kernel's name includes it.
  const isOlderArm = architecture === 'arm' && /^v[56]$/.test(variant)
  return prune({ OS: system, Architecture: isOlderArm ? `arm${variant}l` : architecture })
}

/** Converts `host:ip` to Swarm's format, `ip host`. */
function swarmHost(text: string): string {
  const at = text.indexOf(':')
  return `${text.slice(at + 1)} ${text.slice(0, at)}`
}

function ulimit([name, limit]: readonly [string, ComposeUlimit]): Json {
  const { soft = 0, hard = 0 } = typeof limit === 'number' ? { soft: limit, hard: limit } : limit
  return { Name: name, Hard: hard, Soft: soft }
}

function references(
  kind: 'secrets' | 'configs',
  key: string,
  { file, [kind]: known }: ServiceContext,
): readonly Json[] {
  const service = file.services[key] ?? {}
  const word = kind === 'secrets' ? 'Secret' : 'Config'
  const files = (service[kind] ?? []).map((reference, index) => {
    const object = known.get(reference.source)
    if (object === undefined) throw undefinedName(kind, reference.source, key, index)
    return { ...object, File: fileTarget(reference) }
  })
  const credentials = kind === 'configs' ? service.credential_spec?.config : undefined
  const runtime = credentials === undefined ? undefined : known.get(credentials)
  const all = [...files, ...(runtime === undefined ? [] : [{ ...runtime, Runtime: {} }])]
  return all
    .toSorted((one, other) => (one.name < other.name ? -1 : one.name > other.name ? 1 : 0))
    .map(({ name, id, ...target }) => ({ ...target, [`${word}ID`]: id, [`${word}Name`]: name }))
}

/** The mode of a secret or config in a container, as in Swarm. */
export const defaultFileMode = 0o444

function fileTarget({ source, target, uid, gid, mode }: ComposeFileReference): Json {
  return { Name: target ?? source, UID: uid ?? '0', GID: gid ?? '0', Mode: mode ?? defaultFileMode }
}

function credentialSpec(
  key: string,
  { credential_spec: spec }: ComposeService,
  { configs }: ServiceContext,
): Json | null {
  if (spec === undefined) return null
  const place = ['services', key, 'credential_spec']
  const said = Object.keys(spec)
  if (said.length > 1) throw errorAt(place, `cannot have both ${said.join(' and ')}`)
  const config = spec.config === undefined ? undefined : configs.get(spec.config)
  if (spec.config !== undefined && config === undefined) {
    throw errorAt(place, `undefined config ${JSON.stringify(spec.config)}`)
  }
  return { Config: config?.id ?? '', File: spec.file ?? '', Registry: spec.registry ?? '' }
}

function healthCheck(check: HealthCheck, place: DocumentPath, { rules }: ComposeFile): Json {
  if (check.disable === true) {
    // Compose allows both, so that a later file can disable the check of an earlier file.
    if (check.test !== undefined && rules !== 'compose') {
      throw errorAt(place, 'cannot have both test and disable')
    }
    return { Test: ['NONE'] }
  }
  return prune({
    Test: check.test,
    Interval: nanoseconds(check.interval),
    Timeout: nanoseconds(check.timeout),
    StartPeriod: nanoseconds(check.start_period),
    StartInterval: nanoseconds(check.start_interval),
    Retries: check.retries,
  })
}

/**
 * Returns the restart policy from `deploy.restart_policy`, or else from `restart`. As in Compose, a
 * job is not restarted by default if other services wait for it. If such a job were restarted
 * indefinitely, its failure would never be reported.
 */
function restartPolicy(
  service: ComposeService,
  place: DocumentPath,
  { file, isJob }: { readonly file: ComposeFile; readonly isJob: boolean },
) {
  // The restart label prevents the one attempt. The limit matters to agents that do not know it.
  if (isRunOnce(file, service, isJob)) return { Condition: 'on-failure', MaxAttempts: 1 }
  const { restart = '', deploy = {} } = service
  const policy = deploy.restart_policy
  if (policy !== undefined) {
    const { condition = 'any' } = policy
    if (!['any', 'on-failure', 'none'].includes(condition)) {
      throw errorAt(
        [...place, 'deploy', 'restart_policy', 'condition'],
        `unknown condition ${JSON.stringify(condition)}: use any, on-failure or none`,
      )
    }
    return defined({
      Condition: policy.condition,
      Delay: nanoseconds(policy.delay),
      MaxAttempts: policy.max_attempts,
      Window: nanoseconds(policy.window),
    })
  }
  const [, name = '', attempts = '0'] = /^([^:]*)(?::(\d+))?$/.exec(restart) ?? []
  // Compose restarts nothing by default. Many servers have no `restart` key, however, so only a
  // program that succeeds stays stopped.
  if (restart === '' && file.rules === 'compose' && !isJob) return { Condition: 'on-failure' }
  if (restart === '' || name === 'no') return isJob ? { Condition: 'none' } : undefined
  if (name === 'always' || name === 'unless-stopped') return { Condition: 'any' }
  if (name === 'on-failure') return { Condition: 'on-failure', MaxAttempts: Number(attempts) }
  throw errorAt(
    [...place, 'restart'],
    `unknown policy ${JSON.stringify(restart)}: use no, always, unless-stopped or on-failure[:COUNT]`,
  )
}

type ModeContext = Pick<ServiceContext, 'file' | 'hasReplicas'>

/**
 * Returns the effective `deploy.mode` of a service, including the default if the file sets no mode.
 */
export function modeName(key: string, around: ModeContext): string {
  const named = around.file.services[key]?.deploy?.mode
  const name = named ?? (isImpliedJob(key, around) ? 'replicated-job' : 'replicated')
  return runsOnEachNode(around.file) ? name.replace(/^replicated(?=$|-job$)/, 'global') : name
}

function isImpliedJob(key: string, { file, hasReplicas }: ModeContext): boolean {
  return isAwaitedToComplete(file, key) && hasReplicas !== true
}

function mode(key: string, around: ModeContext): Json {
  const { deploy = {}, scale } = around.file.services[key] ?? {}
  const { replicas = scale } = deploy
  const name = modeName(key, around)
  const service = ['services', key]
  const place = [...service, 'deploy']
  if (scale !== undefined && scale !== replicas) {
    throw errorAt([...service, 'scale'], 'conflicts with deploy.replicas; remove one of them')
  }
  switch (name) {
    case 'replicated':
      return { Replicated: defined({ Replicas: replicas }) }
    case 'replicated-job':
      return { ReplicatedJob: defined({ MaxConcurrent: replicas, TotalCompletions: replicas }) }
    case 'global':
    case 'global-job':
      if (replicas !== undefined && !runsOnEachNode(around.file)) {
        throw errorAt(
          [...place, 'replicas'],
          'replicas can only be used with replicated or replicated-job mode',
        )
      }
      return name === 'global' ? { Global: {} } : { GlobalJob: {} }
    default:
      throw errorAt(
        [...place, 'mode'],
        `unknown mode ${JSON.stringify(name)}: use replicated, global, replicated-job or global-job`,
      )
  }
}

function updateConfig(
  written: ComposeUpdateConfig | undefined,
  isInWaves: boolean,
): Json | undefined {
  if (written === undefined && !isInWaves) return undefined
  const config = written ?? {}
  return {
    Parallelism: config.parallelism ?? (isInWaves ? eachNodeParallelism : 1),
    ...prune({
      Delay: nanoseconds(config.delay),
      FailureAction: config.failure_action,
      Monitor: nanoseconds(config.monitor),
    }),
    MaxFailureRatio: config.max_failure_ratio ?? 0,
    Order: config.order ?? '',
  }
}

/**
 * Returns a service's networks. A service that lists no networks joins the stack's default network.
 */
function networksOf({ networks = {} }: ComposeService): NonNullable<ComposeService['networks']> {
  return Object.keys(networks).length === 0 ? { default: null } : networks
}

/** The networks that are predefined by the engine on every node. */
const predefinedNetworks = ['default', 'bridge', 'host', 'none']

function attachments(
  key: string,
  service: ComposeService,
  { stack, file }: ServiceContext,
): readonly Json[] {
  const modeNetwork = modeNetworkOf(file, key)
  if (modeNetwork !== undefined) return [{ Target: modeNetwork }]
  const all = Object.entries(networksOf(service)).map(([name, options]) => {
    const network = file.networks?.[name]
    if (network === undefined && name !== 'default')
      throw undefinedName('networks', name, key, name)
    const target = scopedName(stack, name, network)
    const aliases = [
      ...(options?.aliases ?? []),
      ...(predefinedNetworks.includes(target) ? [] : serviceAliases(key, file)),
    ]
    return prune({
      Target: target,
      Aliases: aliases,
      DriverOpts: { ...options?.driver_opts, ...macOptions(file, key, name) },
    })
  })
  return all.toSorted((one, other) => (String(one['Target']) < String(other['Target']) ? -1 : 1))
}
