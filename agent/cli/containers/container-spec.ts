// Converts the flags of `container run` to the JSON body of POST /containers/create. Fields whose
// flags were not given are omitted, so that the daemon's defaults apply.

import { posix } from 'node:path'
import { parseMemoryBytes, parseNanoCpus } from '../../../core/base/quantity.ts'
import { devicesLabel, hostAccessOf } from '../../../core/object/host-access.ts'
import { parseShortPorts } from '../../../core/spec/short-ports.ts'
import type { HealthJson, MountJson } from '../api-json.ts'
import { type FlagValues, given } from '../flags/flags.ts'
import { invalid } from '../flags/invalid.ts'
import { checkDnsSearch, checkExtraHost, checkIp, cut, recordOf } from '../flags/key-value.ts'
import { parseMount } from '../flags/mount.ts'
import { readInt, readSeconds } from '../flags/number.ts'
import { networkValues, parseNetwork } from '../flags/reference.ts'
import { healthOf, prune, pruneZeros, ulimitsOf } from '../services/service-spec.ts'

/** The inputs from which the request is built. */
export interface ContainerSources {
  readonly flags: FlagValues
  readonly image: string
  readonly command: readonly string[]
  /**
   * All environment variables of the container. Variables from files come before variables from
   * flags. The field `labels` uses the same order.
   */
  readonly env: readonly string[]
  readonly labels: readonly string[]
  /**
   * The --security-opt values, with each seccomp profile path replaced by the contents of the file.
   */
  readonly securityOptions: readonly string[]
  /** The directory against which relative paths are resolved. */
  readonly directory: string
}

export interface ContainerJson {
  readonly Tty?: boolean
  readonly AttachStdin?: boolean
  readonly AttachStdout?: boolean
  readonly AttachStderr?: boolean
  readonly HostConfig: Readonly<Record<string, unknown>>
  readonly [field: string]: unknown
}

/** Builds the request's body. Throws `invalid-argument` when flags contradict each other. */
export function buildContainer(sources: ContainerSources): ContainerJson {
  const { flags, image, command, env, labels } = sources
  const ports = portsOf(flags)
  const volumes = volumesOf(flags, sources.directory)
  const { mode, endpoints } = networksOf(flags)
  const health: HealthJson | undefined = healthOf(flags)
  return {
    ...pruneZeros({
      ...attachedOf(flags),
      Image: image,
      Cmd: command,
      // An empty entrypoint clears the entrypoint of the image.
      Entrypoint: flags.isSet('entrypoint') ? [flags.text('entrypoint')] : undefined,
      Env: env,
      Labels: recordOf(labels),
      Hostname: flags.text('hostname'),
      Domainname: flags.text('domainname'),
      User: flags.text('user'),
      WorkingDir: flags.text('workdir'),
      Tty: flags.isOn('tty'),
      OpenStdin: flags.isOn('interactive'),
      StopSignal: flags.text('stop-signal'),
      Healthcheck: health,
      ExposedPorts: Object.fromEntries(ports.exposed.map((port) => [port, {}])),
      Volumes: Object.fromEntries(volumes.anonymous.map((path) => [path, {}])),
    }),
    // A timeout of 0 is meaningful, so it must not be removed as an empty value.
    ...(flags.isSet('stop-timeout')
      ? { StopTimeout: readSeconds(flags.text('stop-timeout')) }
      : {}),
    HostConfig: {
      ...hostConfigOf(sources),
      ...prune({ Binds: volumes.binds, PortBindings: ports.bindings, NetworkMode: mode }),
    },
    ...(endpoints === undefined ? {} : { NetworkingConfig: { EndpointsConfig: endpoints } }),
  }
}

const streams = ['stdin', 'stdout', 'stderr']

/**
 * Chooses the container's streams that the CLI attaches to. The default is stdout and stderr, and
 * --attach replaces that default. --interactive adds stdin. With --detach, no stream is attached.
 */
function attachedOf(flags: FlagValues) {
  const named = flags.all('attach').map((name) => name.toLowerCase())
  const wrong = named.find((name) => !streams.includes(name))
  if (wrong !== undefined) {
    throw invalid(`invalid --attach ${wrong}: valid streams are STDIN, STDOUT and STDERR`)
  }
  const isDetached = flags.isOn('detach')
  const isOurs = (name: string): boolean =>
    !isDetached &&
    (named.includes(name) || (name === 'stdin' ? flags.isOn('interactive') : named.length === 0))
  const isInput = isOurs('stdin')
  return {
    AttachStdin: isInput,
    AttachStdout: isOurs('stdout'),
    AttachStderr: isOurs('stderr'),
    // The container's stdin is closed when this client disconnects.
    StdinOnce: isInput && flags.isOn('interactive'),
  }
}

function hostConfigOf({ flags, directory, securityOptions }: ContainerSources) {
  const isRemoved = flags.isOn('rm')
  const restart = restartPolicy(flags.text('restart'))
  if (isRemoved && !['', 'no'].includes(restart?.Name ?? '')) {
    throw invalid('conflicting options: cannot specify both --restart and --rm')
  }
  const integer = (name: string): number | undefined => given(flags, name, readInt)
  const bytes = (name: string): number | undefined => given(flags, name, parseMemoryBytes)
  const swap = flags.text('memory-swap')
  // Log options without a driver apply to the daemon's default log driver.
  const log = prune({
    Type: flags.text('log-driver'),
    Config: nonEmpty(Object.entries(recordOf(flags.all('log-opt')))),
  })
  const mounts: readonly MountJson[] = flags.all('mount').map((text) => parseMount(text, directory))
  const set = pruneZeros({
    AutoRemove: isRemoved,
    RestartPolicy: restart,
    Mounts: mounts,
    Tmpfs: nonEmpty(
      flags.all('tmpfs').map((text) => [cut(text, ':').before, cut(text, ':').after]),
    ),
    Memory: bytes('memory'),
    MemoryReservation: bytes('memory-reservation'),
    MemorySwap: swap === '-1' ? -1 : bytes('memory-swap'),
    NanoCpus: given(flags, 'cpus', parseNanoCpus),
    CpuShares: integer('cpu-shares'),
    CpuPeriod: integer('cpu-period'),
    CpuQuota: integer('cpu-quota'),
    PidsLimit: integer('pids-limit'),
    OomScoreAdj: integer('oom-score-adj'),
    ShmSize: bytes('shm-size'),
    Ulimits: ulimitsOf(flags.all('ulimit')),
    Sysctls: nonEmpty(Object.entries(recordOf(flags.all('sysctl')))),
    CapAdd: flags.all('cap-add'),
    CapDrop: flags.all('cap-drop'),
    GroupAdd: flags.all('group-add'),
    Privileged: flags.isOn('privileged'),
    ReadonlyRootfs: flags.isOn('read-only'),
    SecurityOpt: securityOptions,
    Devices: flags.all('device').flatMap(devicesOf),
    PublishAllPorts: flags.isOn('publish-all'),
    ExtraHosts: flags.all('add-host').map(checkExtraHost),
    Dns: flags.all('dns').map(checkIp),
    DnsSearch: flags.all('dns-search').map(checkDnsSearch),
    DnsOptions: flags.all('dns-option'),
    LogConfig: flags.isSet('log-driver', 'log-opt') ? log : undefined,
  })
  return prune({
    ...set,
    MemorySwappiness: integer('memory-swappiness'),
    Init: flags.isSet('init') ? flags.isOn('init') : undefined,
  })
}

function nonEmpty(pairs: readonly (readonly [string, string] | readonly string[])[]) {
  return pairs.length === 0 ? undefined : Object.fromEntries(pairs)
}

/** Parses a --restart value such as "on-failure:3". */
function restartPolicy(
  text: string,
): { readonly Name: string; readonly MaximumRetryCount?: number } | undefined {
  if (text === '') return undefined
  const { before: name, after, isCut } = cut(text, ':')
  if (isCut && name === '') {
    throw invalid('invalid restart policy format: no policy provided before colon')
  }
  if (!isCut || after === '') return { Name: name }
  if (!/^\d{1,9}$/.test(after)) {
    throw invalid(`invalid restart policy format: maximum retry count must be an integer: ${after}`)
  }
  return { Name: name, MaximumRetryCount: Number(after) }
}

function devicesOf(text: string) {
  return hostAccessOf({ [devicesLabel]: text }).devices.map(({ path, target, permissions }) => ({
    PathOnHost: path,
    PathInContainer: target,
    CgroupPermissions: permissions,
  }))
}

/**
 * Splits the -v values into anonymous volumes (`-v /data`) and mounts that have a source (`-v
 * src:/data`).
 */
function volumesOf(flags: FlagValues, directory: string) {
  const all = flags.all('volume')
  return {
    anonymous: all.filter((text) => !text.includes(':')),
    binds: all
      .filter((text) => text.includes(':'))
      .map((text) => {
        const { before, after } = cut(text, ':')
        return before.startsWith('.') ? `${posix.resolve(directory, before)}:${after}` : text
      }),
  }
}

interface PortBinding {
  readonly HostIp?: string
  readonly HostPort: string
}

/**
 * Collects the ports of -p and --expose. "8000-8010:80" publishes port 80 on any one host port in
 * that range.
 */
function portsOf(flags: FlagValues): {
  readonly exposed: readonly string[]
  readonly bindings: Readonly<Record<string, readonly PortBinding[]>> | undefined
} {
  const exposed = new Set<string>()
  const bindings: Record<string, readonly PortBinding[]> = {}
  for (const text of flags.all('publish')) {
    const { ip, ports } = parseShortPorts(shortPort(text))
    const [first, last] = [ports[0], ports.at(-1)]
    const isChoice = ports.length > 1 && first?.target === last?.target
    for (const { target, protocol, published } of isChoice ? ports.slice(0, 1) : ports) {
      const port = `${target}/${protocol}`
      const outside = isChoice ? `${first?.published}-${last?.published}` : String(published ?? '')
      exposed.add(port)
      bindings[port] = [
        ...(bindings[port] ?? []),
        { ...(ip === '' ? {} : { HostIp: ip }), HostPort: outside },
      ]
    }
  }
  for (const text of flags.all('expose')) {
    if (text.includes(':')) throw invalid(`invalid port format for --expose: ${text}`)
    for (const { target, protocol } of parseShortPorts(text).ports) {
      exposed.add(`${target}/${protocol}`)
    }
  }
  return {
    exposed: [...exposed],
    bindings: Object.keys(bindings).length === 0 ? undefined : bindings,
  }
}

/** Converts a value such as "published=8080,target=80,protocol=udp" to the short port syntax. */
function shortPort(text: string): string {
  if (!text.includes('=')) return text
  const fields = new Map(
    text.split(',').map((field) => {
      const { before, after, isCut } = cut(field, '=')
      if (isCut && ['published', 'target', 'protocol'].includes(before)) return [before, after]
      throw invalid(
        `invalid publish opts format (should be published=PORT,target=PORT,protocol=tcp but got '${field}')`,
      )
    }),
  )
  const target = `${fields.get('target') ?? ''}/${fields.get('protocol') ?? 'tcp'}`
  return `${fields.get('published') ?? ''}:${target}`
}

/**
 * Returns the container's network mode, which is the first --network, and the endpoint settings for
 * each network.
 */
function networksOf(flags: FlagValues): {
  readonly mode: string
  readonly endpoints: Readonly<Record<string, object>> | undefined
} {
  const [text = 'default', ...rest] = flags.all('network')
  const [mode, first] = endpointOf(text, flags)
  if (rest.length === 0 && Object.keys(first).length === 0) return { mode, endpoints: undefined }
  const others = rest.map((other) => endpointOf(other))
  return { mode, endpoints: { [mode]: first, ...Object.fromEntries(others) } }
}

/**
 * Returns the network name and endpoint settings of one --network value. Pass `flags` only for the
 * first network, because flags such as --ip apply only to that network.
 */
function endpointOf(text: string, flags?: FlagValues): readonly [string, object] {
  const { Target = '', Aliases = [], DriverOpts } = parseNetwork(text)
  const one = (key: string): string | undefined => {
    const own = networkValues(text, key).at(-1)
    if (own === undefined || flags?.isSet(key) !== true) return own ?? flags?.text(key)
    throw invalid(`conflicting options: cannot specify both --${key} and ${key}= in --network`)
  }
  const addresses = pruneZeros({
    IPv4Address: one('ip'),
    IPv6Address: one('ip6'),
    LinkLocalIPs: networkValues(text, 'link-local-ip'),
  })
  const endpoint = pruneZeros({
    Aliases: [...Aliases, ...(flags?.all('network-alias') ?? [])],
    MacAddress: one('mac-address'),
    IPAMConfig: Object.keys(addresses).length === 0 ? undefined : addresses,
    DriverOpts,
    GwPriority: readInt(networkValues(text, 'gw-priority').at(-1) ?? '0'),
  })
  return [Target, endpoint]
}
