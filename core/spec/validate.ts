// Validates names, labels and the specs of nodes, the cluster, networks, secrets and configs. The
// checks run in the same order as in Swarm and use Swarm's error messages. Services are validated
// in validate-service.ts.

import { type Cidr, containsIp, formatCidr, overlaps, parseCidr, parseIp } from '../base/address.ts'
import { limits } from '../base/limits.ts'
import { lookUp } from '../base/look-up.ts'
import { formatDuration } from '../base/time.ts'
import type { ClusterSpec } from '../object/cluster.ts'
import { isLanNetwork } from '../object/lan.ts'
import { type Annotations, isDnsName, type Labels } from '../object/meta.ts'
import {
  encryptedOption,
  type IpamConfig,
  mtuOption,
  type NetworkSpec,
  vniMax,
  vniMin,
  vniOption,
} from '../object/network.ts'
import type { NodeSpec } from '../object/node.ts'
import { isLocalNetwork } from '../object/node-scope.ts'
import type { ConfigSpec, SecretSpec } from '../object/secret.ts'
import { checkAlertTarget } from './alert-target.ts'
import { checkOwnLabels } from './own-labels.ts'
import { invalid, type Problem, throwFirst } from './problem.ts'
import { checkLanNetwork, lanOptionRules } from './validate-lan.ts'

type Problems = Generator<Problem, void, undefined>

/** Validates the name and labels of a service or network. The name must be a DNS label. */
export function* checkAnnotations({ name, labels }: Annotations): Problems {
  const path = 'Spec.Name'
  if (name === '') yield invalid(path, 'meta: name must be provided')
  else if (!isDnsName(name)) {
    yield invalid(path, 'name must be valid as a DNS name component')
  } else if (name.length > limits.nameCharactersMax) {
    yield invalid(path, `name must be ${limits.nameCharactersMax} characters or fewer`)
  }
  yield* checkLabels(labels, 'Spec.Labels')
}

/** Checks the number and size of labels. Swarm has no such limits. */
export function* checkLabels(labels: Labels, path: string): Problems {
  const entries = Object.entries(labels)
  if (entries.length > limits.labelsMax) {
    yield invalid(path, `${entries.length} labels given, but the limit is ${limits.labelsMax}`)
  }
  for (const [key, value] of entries) {
    const shown = `${key.slice(0, 40)}${key.length > 40 ? '...' : ''}`
    if (key.length > limits.labelKeyCharactersMax) {
      const most = limits.labelKeyCharactersMax
      yield invalid(
        path,
        `label ${shown}: the key has ${key.length} characters, but the limit is ${most}`,
      )
    }
    if (value.length > limits.labelValueCharactersMax) {
      const most = limits.labelValueCharactersMax
      yield invalid(
        path,
        `label ${shown}: the value has ${value.length} characters, but the limit is ${most}; put it in a config`,
      )
    }
  }
}

/**
 * Validates a node spec and throws an error for the first problem. The role and availability are
 * already checked during parsing.
 */
export function validateNode(spec: NodeSpec): void {
  throwFirst(checkLabels(spec.labels, 'Spec.Labels'))
}

/** Validates a cluster spec and throws an error for the first problem. */
export function validateCluster(spec: ClusterSpec): void {
  throwFirst(checkCluster(spec))
}

function* checkCluster(spec: ClusterSpec): Problems {
  const least = limits.certificateExpiryNsMin
  if (spec.ca.nodeCertExpiryNs < least) {
    yield invalid(
      'Spec.CAConfig.NodeCertExpiry',
      `minimum certificate expiry time is: ${formatDuration(least)}`,
    )
  }
  const period = spec.dispatcher.heartbeatPeriodNs
  if (period < 0) {
    yield invalid(
      'Spec.Dispatcher.HeartbeatPeriod',
      'heartbeat time period cannot be a negative duration',
    )
  } else if (period > limits.heartbeatPeriodNsMax) {
    const most = formatDuration(limits.heartbeatPeriodNsMax)
    yield invalid(
      'Spec.Dispatcher.HeartbeatPeriod',
      `heartbeat period ${formatDuration(period)} is too long to notice a lost node: the limit is ${most}`,
    )
  }
  if (spec.name !== 'default') {
    yield invalid('Spec.Name', 'modification of cluster name is not allowed')
  }
  yield* checkLabels(spec.labels, 'Spec.Labels')
  yield* checkOwnLabels('cluster', spec.labels)
  const history = spec.orchestration.taskHistoryLimit
  if (history > limits.taskHistoryMax) {
    yield invalid(
      'Spec.Orchestration.TaskHistoryRetentionLimit',
      `a task history of ${history} tasks per slot exceeds the limit of ${limits.taskHistoryMax}`,
    )
  }
  if (spec.raft.snapshotInterval < limits.snapshotIntervalMin) {
    yield invalid('Spec.Raft.SnapshotInterval', 'snapshot interval must be 1 entry or more')
  }
}

interface SwarmInit {
  readonly defaultAddressPool: readonly string[]
  readonly subnetSize?: number
  readonly dataPathPort?: number
}

/**
 * Throws `bad-request` if a new cluster's address pools, subnet size or data path port are invalid.
 * `init` has Docker's messages, whereas those of an update name the limit and the remedy.
 */
export function validateSwarmInit(init: SwarmInit, { isUpdate = false } = {}): void {
  throwFirst(checkInit(init, isUpdate))
}

/** The default address pool for network subnets. */
export const builtinPool: readonly string[] = ['10.0.0.0/8']
const subnetSizeDefault = 24

function* checkInit(
  { defaultAddressPool, subnetSize, dataPathPort }: SwarmInit,
  isUpdate: boolean,
): Problems {
  const bad = (path: string, message: string): Problem => ({ code: 'bad-request', path, message })
  const size = subnetSize ?? subnetSizeDefault
  if (size > limits.subnetSizeMax) {
    const advice = `the mask length is ${size}, but the limit is ${limits.subnetSizeMax}: use 24 for 253 containers`
    yield bad('SubnetSize', isUpdate ? advice : `subnet size is out of range: ${size}`)
  }
  const earlier: Cidr[] = []
  const pools = defaultAddressPool.length === 0 ? builtinPool : defaultAddressPool
  for (const [index, text] of pools.entries()) {
    const path = `DefaultAddrPool[${index}]`
    const pool = parseCidr(text)
    if (pool === undefined) {
      yield bad(path, `invalid base pool ${text}: invalid CIDR address: ${text}`)
      continue
    }
    // An IPv6 network is always a /64.
    const prefix = pool.ip.version === 6 ? 64 : size
    if (prefix < pool.prefix) {
      const advice = `the range ${text} is smaller than one /${prefix} network: use a larger range${pool.ip.version === 6 ? '' : ', or raise --default-addr-pool-mask-length'}`
      const dockers = `invalid CIDR: "${text}". Subnet size is too small for pool: ${size}`
      yield bad(path, isUpdate ? advice : dockers)
    }
    const other = earlier.find((each) => overlaps(each, pool))
    if (other !== undefined) {
      yield bad(path, `base pools ${formatCidr(other)} and ${text} overlap: remove one of them`)
    }
    earlier.push(pool)
  }
  const [least, most] = [limits.dataPathPortMin, limits.dataPathPortMax]
  if (dataPathPort !== undefined && (dataPathPort < least || dataPathPort > most)) {
    const message = `Datapath port number is not in valid range (${least}-${most}) : ${dataPathPort}`
    yield bad('DataPathPort', message)
  }
}

/** Validates a secret spec and throws an error for the first problem. */
export function validateSecret(spec: SecretSpec): void {
  throwFirst(checkSecret(spec))
}

function* checkSecret(spec: SecretSpec): Problems {
  yield* checkPlainName(spec)
  yield* checkOwnLabels('secret', spec.labels)
  if (spec.driver !== undefined) {
    if (spec.driver.name === '') yield invalid('Spec.Driver', 'secret driver must have a name')
    return
  }
  const most = limits.secretBytesMax
  if (spec.data.length >= most || spec.data.length < 1) {
    yield invalid('Spec.Data', `secret data must be larger than 0 and less than ${most} bytes`)
  }
  yield* checkAlertTarget(spec)
}

/** Validates a config spec and throws an error for the first problem. */
export function validateConfig(spec: ConfigSpec): void {
  throwFirst(checkConfig(spec))
}

function* checkConfig(spec: ConfigSpec): Problems {
  yield* checkPlainName(spec)
  yield* checkOwnLabels('config', spec.labels)
  const most = limits.configBytesMax
  if (spec.data.length >= most || spec.data.length < 1) {
    yield invalid('Spec.Data', `config data must be larger than 0 and less than ${most} bytes`)
  }
}

/** Validates a secret or config without its data, and throws an error for the first problem. */
export function validateFileAnnotations(kind: 'secret' | 'config', file: Annotations): void {
  throwFirst(checkPlainName(file))
  throwFirst(checkOwnLabels(kind, file.labels))
}

/**
 * Validates the name and labels of a secret or config. Unlike service names, these names may
 * contain dots.
 */
function* checkPlainName({ name, labels }: Annotations): Problems {
  if (name === '') yield invalid('Spec.Name', 'name must be provided')
  else if (
    name.length > limits.secretNameCharactersMax ||
    !/^[a-zA-Z0-9](?:[a-zA-Z0-9-_.]*[a-zA-Z0-9])?$/.test(name)
  ) {
    yield invalid(
      'Spec.Name',
      'invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]',
    )
  }
  yield* checkLabels(labels, 'Spec.Labels')
}

/**
 * Throws if anything other than the labels changed. The name and data of a secret or config are
 * immutable.
 */
export function validateSecretChange(
  kind: 'secret' | 'config',
  before: SecretSpec | ConfigSpec,
  after: SecretSpec | ConfigSpec,
): void {
  const isSame = after.data.length === 0 || sameBytes(before.data, after.data)
  if (before.name !== after.name || !isSame) {
    throwFirst([invalid('Spec', 'only updates to Labels are allowed')])
  }
  throwFirst(checkLabels(after.labels, 'Spec.Labels'))
  throwFirst(checkOwnLabels(kind, after.labels))
  throwFirst(checkAlertTarget({ ...before, labels: after.labels }))
}

/**
 * Compares the bytes in constant time, so that the response time does not reveal how much of a
 * guessed secret is correct.
 */
function sameBytes(a: Uint8Array, b: Uint8Array): boolean {
  if (a.length !== b.length) return false
  return a.reduce((difference, byte, index) => difference | (byte ^ (b[index] ?? 0)), 0) === 0
}

const predefinedLabel = 'com.docker.swarm.predefined'

/**
 * Validates a network spec and throws an error for the first problem. Subnets that overlap with
 * other networks are detected in core/allocate.
 */
export function validateNetwork(spec: NetworkSpec): void {
  throwFirst(checkNetwork(spec))
}

function* checkNetwork(spec: NetworkSpec): Problems {
  if (spec.attachable && spec.ingress) {
    yield invalid('Attachable', 'ingress network cannot be attachable')
  }
  if (spec.ingress) {
    const message =
      '--ingress: the routing mesh does not need a network, because every node serves published ports directly; remove --ingress'
    yield { code: 'not-supported', path: 'Ingress', message }
  }
  yield* checkAnnotations(spec)
  if (Object.hasOwn(spec.labels, predefinedLabel)) {
    yield invalid(
      'Labels',
      `label ${predefinedLabel} is for internally created predefined networks and cannot be applied by users`,
    )
  }
  if (spec.driver.name !== 'overlay' && !isLocalNetwork(spec)) {
    const message = `the driver ${spec.driver.name} is not supported in a cluster: use macvlan for an address on the LAN, and otherwise overlay or bridge`
    yield { code: 'not-supported', path: 'Driver', message }
  }
  if (spec.ipam.driver.name !== 'default') {
    yield invalid('IPAM.Driver', `error during lookup of plugin ${spec.ipam.driver.name}`)
  }
  if (isLanNetwork(spec)) yield* checkLanNetwork(spec)
  else if (spec.configFrom !== undefined) {
    const message = `--config-from ${spec.configFrom}: only a macvlan network can use a configuration-only network; set the options on the network itself`
    yield { code: 'not-supported', path: 'ConfigFrom', message }
  }
  yield* checkOptions(spec)
  for (const name of Object.keys(spec.ipam.driver.options)) {
    const message = `--ipam-opt ${name}: the default IPAM driver has no options; remove the option`
    yield { code: 'not-supported', path: `IPAM.Options.${name}`, message }
  }
  for (const [index, config] of spec.ipam.configs.entries()) {
    yield* checkIpam(config, `IPAM.Config[${index}]`)
  }
  const subnets = spec.ipam.configs.flatMap(({ subnet = '' }) => parseCidr(subnet) ?? [])
  for (const [index, subnet] of subnets.entries()) {
    const other = subnets.slice(0, index).find((earlier) => overlaps(earlier, subnet))
    if (other !== undefined) {
      yield invalid(
        `IPAM.Config[${index}].Subnet`,
        `ipam configuration: subnet ${formatCidr(subnet)} overlaps ${formatCidr(other)}`,
      )
    }
  }
  for (const version of [4, 6] as const) {
    const count = subnets.filter(({ ip }) => ip.version === version).length
    if (count < 2) continue
    const message = `--subnet: ${count} IPv${version} subnets requested, but a network can have only one per IP version; specify one larger subnet`
    yield { code: 'not-supported', path: 'IPAM.Config', message }
  }
}

/** The supported driver options of an overlay network, each with a validator for its value. */
const optionRules: Readonly<
  Record<string, (value: string, spec: NetworkSpec) => string | undefined>
> = {
  // Docker treats any value of the encryption option as true, and Docker's own examples use "yes".
  [encryptedOption]: (value) =>
    !['false', '0', 'no', 'off'].includes(value.toLowerCase())
      ? undefined
      : `invalid value "${value}": networks are always encrypted; remove the option`,
  [vniOption]: (value) =>
    /^\d{1,8}$/.test(value) && Number(value) >= vniMin && Number(value) <= vniMax
      ? undefined
      : `invalid value "${value}": must be one number from ${vniMin} to ${vniMax}`,
  [mtuOption]: (value, { ipv6 }) => {
    const least = ipv6 ? limits.mtu6Min : limits.mtuMin
    const isFit = /^\d{1,5}$/.test(value) && Number(value) >= least
    return isFit && Number(value) <= limits.mtuMax
      ? undefined
      : `invalid value "${value}": must be ${least} to ${limits.mtuMax}`
  },
}

function* checkOptions(spec: NetworkSpec): Problems {
  const rules = isLanNetwork(spec) ? lanOptionRules : optionRules
  for (const [name, value] of Object.entries(spec.driver.options)) {
    const rule = lookUp(rules, name)
    const known = Object.keys(rules).join(', ')
    if (rule === undefined) {
      const message = `--opt ${name}: unknown option of driver ${spec.driver.name}; the options are ${known}`
      yield { code: 'not-supported', path: `Options.${name}`, message }
    } else {
      const fault = rule(value, spec)
      if (fault !== undefined) yield invalid(`Options.${name}`, `--opt ${name}: ${fault}`)
    }
  }
}

function* checkIpam(
  { subnet = '', range = '', gateway = '', reserved = {} }: IpamConfig,
  path: string,
): Problems {
  const parsed = parseCidr(subnet)
  if (parsed === undefined) {
    yield invalid(`${path}.Subnet`, `ipam configuration: invalid subnet ${subnet}`)
    return
  }
  const longest = parsed.ip.version === 4 ? 30 : 126
  if (parsed.prefix > longest) {
    yield invalid(
      `${path}.Subnet`,
      `ipam configuration: subnet ${subnet} is too small for a gateway and a container; use /${longest} or larger`,
    )
  }
  for (const [name, address] of Object.entries(reserved)) {
    const ip = parseIp(address)
    if (ip !== undefined && containsIp(parsed, ip)) continue
    yield invalid(
      `${path}.AuxiliaryAddresses.${name}`,
      `ipam configuration: subnet ${subnet} does not contain auxiliary address ${address}`,
    )
  }
  if (range !== '') {
    const parsedRange = parseCidr(range)
    if (parsedRange === undefined) {
      yield invalid(`${path}.IPRange`, `ipam configuration: invalid range ${range}`)
    } else if (parsedRange.prefix < parsed.prefix || !containsIp(parsed, parsedRange.ip)) {
      yield invalid(
        `${path}.IPRange`,
        `ipam configuration: subnet ${subnet} does not contain range ${range}`,
      )
    }
  }
  if (gateway === '') return
  const parsedGateway = parseIp(gateway)
  if (parsedGateway === undefined) {
    yield invalid(`${path}.Gateway`, `ipam configuration: invalid gateway ${gateway}`)
  } else if (!containsIp(parsed, parsedGateway)) {
    yield invalid(
      `${path}.Gateway`,
      `ipam configuration: subnet ${subnet} does not contain gateway ${gateway}`,
    )
  }
}
