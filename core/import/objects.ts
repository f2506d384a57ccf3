// Plans the networks, configs and secrets of an import. An object is copied if a selected service
// uses it or a selected stack owns it. An import of the whole Swarm copies the other objects too.

import { firstFree } from '../allocate/networks.ts'
import { firstRange } from '../allocate/pools.ts'
import { type Cidr, firstIp, formatCidr, overlaps, parseCidr, subnetSize } from '../base/address.ts'
import { equal } from '../base/equal.ts'
import { shellWord } from '../base/shell-word.ts'
import type { Annotations } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isNodeNetwork, mtuOption, type NetworkSpec } from '../object/network.ts'
import type { ConfigSpec, SecretSpec } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import { builtinPool, validateConfig, validateNetwork, validateSecret } from '../spec/validate.ts'
import { check, conflictText, hostnameOf, type PlanContext } from './context.ts'
import { isRunning, type SecretFile, type Seen, type SeenNetwork } from './snapshot.ts'

export interface ObjectSteps {
  readonly networks: readonly NetworkSpec[]
  readonly configs: readonly ConfigSpec[]
  readonly secrets: readonly SecretSpec[]
  /** The files on the Swarm's manager from which the missing secrets can be read. */
  readonly secretFiles: readonly SecretFile[]
}

export function planObjects(context: PlanContext, services: readonly ServiceSpec[]): ObjectSteps {
  const { swarm, names } = context
  const used = new Set(services.flatMap(usedObjects))
  /** The problems of an object that no service uses only keep that object from being copied. */
  const planEach = <Item extends Seen<Annotations>, Spec>(
    kind: string,
    items: readonly Item[],
    planOne: (context: PlanContext, item: Item) => Spec | undefined,
  ): readonly Spec[] =>
    items.flatMap((item) => {
      const { name, labels } = item.spec
      const isUsed = used.has(`${kind} ${name}`)
      if (!isUsed && names.length > 0 && !names.includes(labels[namespaceLabel] ?? '')) return []
      const obstacles: string[] = []
      const spec = planOne({ ...context, obstacles }, item)
      if (isUsed) context.obstacles.push(...obstacles)
      else
        context.warnings.push(
          ...obstacles.map((each) => `The unused ${kind} ${name} is not copied. ${each}`),
        )
      return spec === undefined || obstacles.length > 0 ? [] : [spec]
    })
  const secretFiles: SecretFile[] = []
  const overlays = swarm.networks.filter(({ spec }) => !isNodeNetwork(spec.name))
  return {
    networks: withSubnets(context, planEach('network', overlays, planNetwork)),
    configs: planEach('config', swarm.configs, planConfig),
    secrets: planEach('secret', swarm.secrets, (inner, secret) =>
      planSecret(inner, secret, secretFiles),
    ),
    secretFiles,
  }
}

/** Lists the objects that a service uses, such as "network shop_back". */
export function usedObjects({ task: { networks, container } }: ServiceSpec): readonly string[] {
  return [
    ...networks.map(({ target }) => `network ${target}`),
    ...(container.configs ?? []).map(({ configName }) => `config ${configName}`),
    ...(container.secrets ?? []).map(({ secretName }) => `secret ${secretName}`),
  ]
}

function planNetwork(context: PlanContext, { spec }: SeenNetwork): NetworkSpec | undefined {
  const { swarm, cluster, obstacles } = context
  // Skep also lists the networks of its engine, which include those of the Swarm.
  const own = cluster.networks.filter(({ id }) => !swarm.networks.some((each) => each.id === id))
  const subnets = spec.ipam.configs.map(({ subnet = '' }) => subnet)
  const existing = own.find((each) => each.spec.name === spec.name)
  if (existing !== undefined) {
    const settings = ({ driver, internal, attachable, ipv6 }: NetworkSpec): unknown => [
      [driver.name, driver.options[mtuOption], internal, attachable, ipv6],
    ]
    const isSame = equal(settings(spec), settings(existing.spec))
    if (!isSame || subnets.some((each) => !existing.subnets.includes(each)))
      obstacles.push(conflictText('network', spec.name))
    return undefined
  }
  check(context, `network ${spec.name}`, () => validateNetwork(spec))
  for (const other of own) {
    if (!cidrs(other.subnets).some((a) => cidrs(subnets).some((b) => overlaps(a, b)))) continue
    obstacles.push(
      `The network ${spec.name} needs ${subnets.join(' and ')}, which overlaps Skep's network ${other.spec.name}. Create ${other.spec.name} again with another --subnet.`,
    )
  }
  return spec
}

/**
 * Chooses the subnets of the networks that have none. Skep and Swarm both start at the beginning of
 * an explicit pool, and a Docker engine cannot have the same subnet twice. Skep continues after its
 * newest network, so later deployments avoid Swarm's subnets too.
 */
function withSubnets(
  { swarm, cluster }: PlanContext,
  specs: readonly NetworkSpec[],
): readonly NetworkSpec[] {
  const hasSubnet = ({ ipam, configFrom }: NetworkSpec): boolean =>
    configFrom !== undefined || ipam.configs.some(({ subnet }) => subnet?.includes('.'))
  const pool = cluster.pools.find((own) => swarm.pools.some((each) => overlaps(each, own)))
  // The API does not show the routes of a node, so the /16 around its address is avoided instead.
  const obstacles = cidrs([
    ...[...swarm.networks, ...cluster.networks].flatMap(({ subnets }) => subnets),
    ...cluster.nodes.map(({ status }) => `${status.address}/16`),
  ]).map((subnet) => ({ subnet }))
  const others = specs
    .filter((spec) => !hasSubnet(spec))
    .map((spec) => {
      const fromValue = pool === undefined ? 0n : startOf(pool)
      const subnet = pool && firstFree(pool, { prefix: cluster.subnetPrefix, obstacles, fromValue })
      if (subnet === undefined) return spec
      obstacles.push({ subnet })
      return {
        ...spec,
        ipam: { ...spec.ipam, configs: [{ subnet: formatCidr(subnet) }, ...spec.ipam.configs] },
      }
    })
  return [...specs.filter(hasSubnet), ...others]
}

/** Returns an address that is far from the beginning of the pool. */
function startOf(pool: Cidr): bigint {
  const [rare] = builtinPool.includes(formatCidr(pool)) ? cidrs([firstRange]) : []
  return rare?.ip.value ?? firstIp(pool).value + (subnetSize(pool) / 4n) * 3n
}

function cidrs(texts: readonly string[]): readonly Cidr[] {
  return texts.flatMap((each) => parseCidr(each) ?? [])
}

function planConfig(context: PlanContext, { spec }: Seen<ConfigSpec>): ConfigSpec | undefined {
  const existing = context.cluster.configs.find((each) => each.spec.name === spec.name)?.spec
  check(context, `config ${spec.name}`, () => validateConfig(spec))
  if (existing === undefined) return spec
  if (!equal([existing.data, existing.templating?.name], [spec.data, spec.templating?.name]))
    context.obstacles.push(conflictText('config', spec.name))
  return undefined
}

function planSecret(
  context: PlanContext,
  { id, spec }: Seen<SecretSpec>,
  files: SecretFile[],
): SecretSpec | undefined {
  const { swarm, cluster, secretData, obstacles, notes } = context
  const { name, labels, driver, templating } = spec
  if (cluster.secrets.some((each) => each.spec.name === name)) {
    notes.push(
      `Skep already has a secret named ${name}, and keeps it without comparing the values.`,
    )
    return undefined
  }
  // A task's file holds the result of a template or a driver, which may differ between tasks.
  const isPlain = !driver?.name && !templating?.name
  const copies = (isPlain ? swarm.tasks : [])
    .filter(isRunning)
    .flatMap(({ secrets, nodeId }) =>
      secrets.flatMap((file) => (file.name === name ? { ...file, nodeId } : [])),
    )
  files.push(...copies.filter(({ nodeId }) => nodeId === swarm.nodeId))
  const data = secretData.get(name)
  if (data !== undefined) {
    check(context, `secret ${name}`, () => validateSecret({ ...spec, data }))
    return { ...spec, data }
  }
  const create = [
    ...['agent', 'secret', 'create'],
    ...Object.entries(labels).flatMap(([key, value]) => ['--label', `${key}=${value}`]),
    ...(templating?.name ? ['--template-driver', templating.name] : []),
    name,
  ]
    .map(shellWord)
    .join(' ')
  const copy = copies.find(({ nodeId }) => nodeId === swarm.nodeId) ?? copies[0]
  if (copy === undefined) {
    const why = isPlain ? 'no running task has it' : 'it comes from a template or a secret driver'
    obstacles.push(
      `The secret ${name} cannot be read, because ${why}. Create it from its source: ${create} FILE`,
    )
    return undefined
  }
  const { containerId, path, user, nodeId } = copy
  const host = hostnameOf(context, nodeId)
  // The remote shell removes one level of quoting.
  const remote = ['docker', 'exec', '-u', user, containerId.slice(0, 12), 'cat', path].map((word) =>
    shellWord(shellWord(word)),
  )
  obstacles.push(
    nodeId === swarm.nodeId
      ? `The secret ${name} cannot be read with "cat" in its container. As root on ${host}, run: ${create} ${shellWord(`${swarm.engineDirectory}/containers/${containerId}/mounts/secrets/${id}`)}`
      : `The secret ${name} can be read only on ${host}. Run: ssh ${shellWord(host)} ${remote.join(' ')} | ${create} -`,
  )
  return undefined
}
