// Plans the networks, configs and secrets of an import. An object is copied if a selected service
// uses it or a selected stack owns it. An import of the whole Swarm copies the other objects too.

import { overlaps, parseCidr } from '../base/address.ts'
import { equal } from '../base/equal.ts'
import { shellWord } from '../base/shell-word.ts'
import type { Annotations } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isNodeNetwork, mtuOption, type NetworkSpec } from '../object/network.ts'
import type { ConfigSpec, SecretSpec } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import { validateConfig, validateNetwork, validateSecret } from '../spec/validate.ts'
import { check, conflictText, hostnameOf, type PlanContext } from './context.ts'
import { isRunning, type Seen, type SeenNetwork } from './snapshot.ts'

/** A file in a running container on the Swarm's manager that holds a secret. */
export interface SecretFile {
  readonly name: string
  readonly containerId: string
  readonly path: string
}

export interface ObjectSteps {
  readonly networks: readonly NetworkSpec[]
  readonly configs: readonly ConfigSpec[]
  readonly secrets: readonly SecretSpec[]
  /** The files from which the missing secrets can be read. */
  readonly secretFiles: readonly SecretFile[]
}

export function planObjects(context: PlanContext, services: readonly ServiceSpec[]): ObjectSteps {
  const { swarm, names } = context
  const used = new Set(
    services.flatMap(({ task: { networks, container } }) => [
      ...networks.map(({ target }) => `network ${target}`),
      ...(container.configs ?? []).map(({ configName }) => `config ${configName}`),
      ...(container.secrets ?? []).map(({ secretName }) => `secret ${secretName}`),
    ]),
  )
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
    // An automatic subnet could otherwise take the place of a chosen one.
    networks: planEach('network', overlays, planNetwork).toSorted(
      (a, b) => b.ipam.configs.length - a.ipam.configs.length,
    ),
    configs: planEach('config', swarm.configs, planConfig),
    secrets: planEach('secret', swarm.secrets, (inner, { spec }) =>
      planSecret(inner, spec, secretFiles),
    ),
    secretFiles,
  }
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
  const cidrs = (texts: readonly string[]) => texts.flatMap((each) => parseCidr(each) ?? [])
  for (const other of own) {
    if (!cidrs(other.subnets).some((a) => cidrs(subnets).some((b) => overlaps(a, b)))) continue
    obstacles.push(
      `The network ${spec.name} needs ${subnets.join(' and ')}, which overlaps Skep's network ${other.spec.name}. Create ${other.spec.name} again with another --subnet.`,
    )
  }
  return spec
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
  spec: SecretSpec,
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
    .flatMap(({ secrets, nodeId, containerId }) =>
      secrets
        .filter((each) => each.name === name)
        .map(({ path }) => ({ name, containerId, path, nodeId })),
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
  const copy = copies.find(({ nodeId }) => nodeId !== swarm.nodeId)
  if (copy === undefined) {
    const why = isPlain
      ? copies.length === 0
        ? 'no running task has it'
        : 'Docker did not return its file'
      : 'it comes from a template or a secret driver'
    obstacles.push(
      `The secret ${name} cannot be read, because ${why}. Create it from its source: ${create} FILE`,
    )
  } else {
    const host = hostnameOf(context, copy.nodeId)
    // The remote shell removes one level of quoting.
    const file = shellWord(shellWord(`${copy.containerId.slice(0, 12)}:${copy.path}`))
    obstacles.push(
      `The secret ${name} can be read only on ${host}. Run: ssh ${shellWord(host)} docker cp ${file} - | tar -xO | ${create} -`,
    )
  }
  return undefined
}
