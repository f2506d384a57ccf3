// Implements `network create`, `ls`, `inspect`, `rm`, `prune`, `connect` and `disconnect`.

import { containsIp, parseCidr, parseIp } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { formatFilters } from '../api.ts'
import type { NetworkJson } from '../api-json.ts'
import { type CommandContext, exitError, messageOf } from '../command.ts'
import { explainError } from '../error-hints.ts'
import { parseCsv } from '../flags/csv.ts'
import type { FlagValues } from '../flags/flags.ts'
import { invalid } from '../flags/invalid.ts'
import { checkIp, cut, filtersOf, recordOf } from '../flags/key-value.ts'
import { confirm, writeLine, writeWarning } from '../messages.ts'
import { formatGoTime } from '../output/go-time.ts'
import { inspectAll } from '../output/inspect.ts'
import { formatLabels, type ListForm, listFormat, writeList } from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'
import { truncateId } from '../output/table.ts'

export async function createNetwork({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const switchOf = (name: string): boolean | undefined =>
    flags.isSet(name) ? flags.isOn(name) : undefined
  const [ipv4, ipv6] = [switchOf('ipv4'), switchOf('ipv6')]
  const from = flags.text('config-from')
  const answer = await api.post<{ readonly Id?: string; readonly Warning?: string }>(
    '/networks/create',
    {
      body: {
        Name: args[0] ?? '',
        Driver: flags.text('driver'),
        Scope: flags.text('scope'),
        ...defined({ EnableIPv4: ipv4, EnableIPv6: ipv6 }),
        IPAM: {
          Driver: flags.text('ipam-driver'),
          Options: recordOf(flags.all('ipam-opt')),
          Config: ipamConfigs(flags),
        },
        Internal: flags.isOn('internal'),
        Attachable: flags.isOn('attachable'),
        Ingress: flags.isOn('ingress'),
        ConfigOnly: flags.isOn('config-only'),
        ConfigFrom: from === '' ? null : { Network: from },
        Options: recordOf(flags.all('opt')),
        Labels: recordOf(flags.all('label')),
      },
    },
  )
  if (answer.Warning) writeWarning(io, answer.Warning)
  writeLine(io.stdout, answer.Id)
  return undefined
}

interface IpamConfig {
  readonly Subnet: string
  IPRange?: string
  Gateway?: string
  readonly AuxiliaryAddresses: Record<string, string>
}

/**
 * Builds one IPAM configuration per subnet, and assigns each range, gateway and auxiliary address
 * to the subnet that contains it.
 */
function ipamConfigs(flags: FlagValues): readonly IpamConfig[] {
  const all = (name: string): readonly string[] => flags.all(name).flatMap(parseCsv)
  const [subnets, ranges, gateways] = [all('subnet'), all('ip-range'), all('gateway')]
  if (subnets.length < ranges.length || subnets.length < gateways.length) {
    throw invalid('every ip-range or gateway must have a corresponding subnet')
  }
  const configs: IpamConfig[] = []
  for (const subnet of subnets) {
    const other = configs.find(
      (one) => subnetContains(one.Subnet, subnet) || subnetContains(subnet, one.Subnet),
    )
    if (other !== undefined) {
      throw invalid('multiple overlapping subnet configuration is not supported')
    }
    configs.push({ Subnet: subnet, AuxiliaryAddresses: {} })
  }
  const matchingConfigs = (what: string, address: string): readonly IpamConfig[] => {
    const matching = configs.filter((config) => subnetContains(config.Subnet, address))
    if (matching.length === 0) throw invalid(`no matching subnet for ${what} ${address}`)
    return matching
  }
  for (const range of ranges) {
    for (const config of matchingConfigs('range', range)) {
      if (config.IPRange !== undefined) {
        throw invalid(
          `cannot configure multiple ranges (${range}, ${config.IPRange}) on the same subnet (${config.Subnet})`,
        )
      }
      config.IPRange = range
    }
  }
  for (const gateway of gateways.map(checkIp)) {
    for (const config of matchingConfigs('gateway', gateway)) {
      if (config.Gateway !== undefined) {
        throw invalid(
          `cannot configure multiple gateways (${gateway}, ${config.Gateway}) for the same subnet (${config.Subnet})`,
        )
      }
      config.Gateway = gateway
    }
  }
  for (const [name, address] of Object.entries(recordOf(flags.all('aux-address')))) {
    if (address === '') continue
    for (const config of matchingConfigs('aux-address', address))
      config.AuxiliaryAddresses[name] = address
  }
  return configs
}

/**
 * Reports whether `subnet` contains `address`. If `address` is itself a subnet, its first address
 * is tested.
 */
function subnetContains(subnet: string, address: string): boolean {
  const net = parseCidr(subnet)
  if (net === undefined) throw invalid(`invalid subnet: invalid CIDR address: ${subnet}`)
  const ip = address.includes('/') ? parseCidr(address)?.ip : parseIp(address)
  if (ip === undefined) throw invalid(`invalid CIDR address: ${address}`)
  return containsIp(net, ip)
}

const networkForm: ListForm = {
  typeName: '*network.networkContext',
  headings: {
    ID: 'NETWORK ID',
    Name: 'NAME',
    Driver: 'DRIVER',
    Scope: 'SCOPE',
    IPv4: 'IPV4',
    IPv6: 'IPV6',
    Internal: 'INTERNAL',
    Labels: 'LABELS',
    CreatedAt: 'CREATED AT',
  },
  table: 'table {{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}',
  raw: {
    full: 'network_id: {{.ID}}\nname: {{.Name}}\ndriver: {{.Driver}}\nscope: {{.Scope}}\n',
    quiet: 'network_id: {{.ID}}',
  },
}

export async function listNetworks({ api, flags, io }: CommandContext): Promise<undefined> {
  const filters = formatFilters(filtersOf(flags.all('filter')))
  const networks = await api.get<readonly NetworkJson[]>('/networks', { query: { filters } })
  const isFull = flags.isOn('no-trunc')
  writeList(io.stdout, {
    form: networkForm,
    isWhole: isFull,
    format: listFormat(networkForm, {
      format: flags.text('format'),
      isQuiet: flags.isOn('quiet'),
    }),
    rows: networks
      .toSorted((one, other) => compareNatural(one.Name ?? '', other.Name ?? ''))
      .map((network) => ({
        fields: {
          ID: isFull ? network.Id : truncateId(network.Id),
          Name: network.Name ?? '',
          Driver: network.Driver ?? '',
          Scope: network.Scope ?? '',
          IPv4: String(network.EnableIPv4 ?? false),
          IPv6: String(network.EnableIPv6 ?? false),
          Internal: String(network.Internal ?? false),
          Labels: formatLabels(network.Labels),
          CreatedAt: formatGoTime(network.Created ?? ''),
        },
        methods: { Label: (name: string) => network.Labels?.[name] ?? '' },
      })),
  })
  return undefined
}

export async function inspectNetworks({
  api,
  args,
  flags,
  io,
}: CommandContext): Promise<undefined> {
  const verbose = flags.isOn('verbose') ? 'true' : undefined
  await inspectAll(io.stdout, {
    names: args,
    format: flags.text('format'),
    type: 'network.Inspect',
    isRawToo: true,
    find: (name) =>
      api.getRaw<NetworkJson>(`/networks/${encodeURIComponent(name)}`, { query: { verbose } }),
  })
  return undefined
}

export async function connectNetwork({ api, args, flags }: CommandContext): Promise<undefined> {
  const [network = '', container = ''] = args
  const options: Record<string, string> = {}
  for (const option of flags.all('driver-opt').flatMap(parseCsv)) {
    const { before, after, isCut } = cut(option, '=')
    const key = before.trim()
    if (!isCut || key === '') throw invalid('invalid key/value pair format in driver options')
    options[key] = after.trim()
  }
  const priority = flags.text('gw-priority')
  await api.post(`/networks/${encodeURIComponent(network)}/connect`, {
    body: {
      Container: container,
      EndpointConfig: {
        IPAMConfig: {
          ...given('IPv4Address', flags.text('ip')),
          ...given('IPv6Address', flags.text('ip6')),
          ...given('LinkLocalIPs', flags.all('link-local-ip').flatMap(parseCsv)),
        },
        ...given('Links', flags.all('link')),
        ...given('Aliases', flags.all('alias').flatMap(parseCsv)),
        DriverOpts: options,
        ...(priority === '' || priority === '0' ? {} : { GwPriority: Number(priority) }),
      },
    },
  })
  return undefined
}

/** Returns `{ [name]: value }`, or an empty object if the value is empty. */
function given(name: string, value: string | readonly string[]): Readonly<Record<string, unknown>> {
  return value.length === 0 ? {} : { [name]: value }
}

export async function disconnectNetwork({ api, args, flags }: CommandContext): Promise<undefined> {
  const [network = '', container = ''] = args
  await api.post(`/networks/${encodeURIComponent(network)}/disconnect`, {
    body: { Container: container, Force: flags.isOn('force') },
  })
  return undefined
}

const ingressWarning =
  'WARNING! Before removing the routing-mesh network, make sure all the nodes in your swarm run the same docker engine version. Otherwise, removal may not be effective and functionality of newly create ingress networks will be impaired.'

export async function removeNetworks(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  let hasFailed = false
  for (const name of args) {
    const path = `/networks/${encodeURIComponent(name)}`
    const isAsked = !flags.isOn('yes') && (await isIngress(context, path))
    if (isAsked && !(await confirm(io, ingressWarning))) continue
    try {
      await api.delete(path)
      writeLine(io.stdout, name)
    } catch (error) {
      if (flags.isOn('force') && hasCode(error, 'not-found')) continue
      if (!(error instanceof CodedError)) throw error
      writeLine(io.stderr, await explainError(context, error))
      hasFailed = true
    }
  }
  if (hasFailed) throw exitError('exit status 1', 1)
  return undefined
}

async function isIngress({ api }: CommandContext, path: string): Promise<boolean> {
  try {
    return (await api.get<NetworkJson>(path)).Ingress === true
  } catch (error) {
    // The error is ignored here, because the DELETE request that follows will report the same
    // problem. `messageOf` is called only because it rethrows errors that indicate a bug.
    messageOf(error)
    return false
  }
}

const pruneWarning =
  'WARNING! This will remove all custom networks not used by at least one container.'

export async function pruneNetworks(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  if (!flags.isOn('force') && !(await confirm(io, pruneWarning))) return undefined
  const filters = formatFilters(filtersOf(flags.all('filter'))) ?? '{}'
  const report = await api.post<{ readonly NetworksDeleted?: readonly string[] | null }>(
    '/networks/prune',
    { query: { filters } },
  )
  const deleted = report.NetworksDeleted ?? []
  if (deleted.length > 0) writeLine(io.stdout, `Deleted Networks:\n${deleted.join('\n')}\n`)
  return undefined
}
