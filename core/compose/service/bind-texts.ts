// Words the decisions of bind-plan.ts for the user who deploys the stack.

import { shellWord } from '../../base/shell-word.ts'
import { cleanPath, isWithin } from '../../object/volume/task-storage.ts'
import { sent } from '../../spec/project-home.ts'
import { type Finding, formatPlace } from '../place.ts'
import {
  type DeliveryContext,
  type DeployedBinds,
  type HostNode,
  hasPath,
  type NodeCopy,
  type Placed,
} from './bind-home.ts'
import { type BindUse, hasContent, isLocalFile } from './bind-uses.ts'
import { placeholders, type SentFile } from './sent-files.ts'

interface TextContext extends Omit<DeliveryContext, 'home' | 'hasCopies'> {
  readonly isRepository: boolean
  readonly deployed: ReadonlyMap<string, DeployedBinds>
}

/** Returns a line such as "Kept on n1: ./data (new). Sent read-only: ./nginx.conf." */
export function summaryOf(placed: readonly Placed[]): string {
  const items = placed.flatMap(({ use, delivery, home, holder }) => {
    const { name, path } = use
    if (delivery.type === 'sent') return [{ lead: 'Sent as read-only files', text: name ?? path }]
    if (delivery.type !== 'kept') return []
    if (holder !== undefined) return [{ lead: `Still on ${holder.name}`, text: name ?? path }]
    const { source } = delivery
    if (delivery.initial?.tree.files.length || (delivery.copy === 'make' && hasContent(use))) {
      return [
        {
          lead: `Copied to ${home?.name ?? 'each node'} once, without later edits`,
          text: `${name} at ${source}`,
        },
      ]
    }
    const isAbsent = home?.kinds.get(source) === 'missing'
    const state = home?.recorded.has(source) ? ' (missing)' : ' (new)'
    const text = `${name ?? path}${source === path ? '' : ` at ${source}`}${isAbsent ? state : ''}`
    return [{ lead: `Kept on ${home?.name ?? 'the node of each task'}`, text }]
  })
  return [...Map.groupBy(items, ({ lead }) => lead)]
    .map(([lead, all]) => `${lead}: ${[...new Set(all.map(({ text }) => text))].join(', ')}.`)
    .join(' ')
}

/** Returns the warnings and problems of one mount. */
export function deliveryFindings(
  placed: Placed,
  around: TextContext,
): { readonly warnings: readonly Finding[]; readonly problems: readonly Finding[] } {
  const findings = (texts: readonly string[]): readonly Finding[] =>
    texts.map((text) => findingAt(placed.use, text))
  return {
    warnings: findings([
      ...(placed.holder ? heldWarnings(placed) : keptWarnings(placed, around)),
      ...switchWarnings(placed, around),
      ...sentWarnings(placed, around),
    ]),
    problems: findings(problemsOf(placed, around)),
  }
}

function heldWarnings({ use, delivery, home, holder }: Placed): readonly string[] {
  if (delivery.type !== 'kept' || home === undefined || holder === undefined) return []
  return [
    `The new task waits, because ${use.name ?? use.path} is on ${holder.name}, which the constraints exclude. Allow ${holder.name} again, or run "agent volume mv ${shellWord(delivery.source)} ${shellWord(home.name)}".`,
  ]
}

function problemsOf(placed: Placed, around: TextContext): readonly string[] {
  const { use, delivery, home } = placed
  if (delivery.type === 'absent' && around.isRepository) {
    return [
      `an earlier deployment sent ${use.name}, but it is missing or empty in this commit: commit a file there, or remove the mount`,
    ]
  }
  if (delivery.type === 'absent') {
    return [
      `an earlier deployment sent ${use.name}, but ${use.path} is missing or empty on this machine: restore it, or deploy from the machine that has it`,
    ]
  }
  if (delivery.type !== 'unsendable') return []
  const everywhere =
    home === undefined
      ? 'build the files into an image, use a named volume, or, for each node, '
      : ''
  return [
    `${use.name} is not on ${home?.name ?? 'the nodes'} and cannot be sent, because ${delivery.reason}: ${everywhere}${copyAdvice(placed, around)}`,
  ]
}

/** Explains why a path cannot be copied to its node. */
export function uncopyableProblem(
  { use, source, home }: NodeCopy,
  { stack, reason }: { readonly stack: string; readonly reason: string },
): Finding {
  const placed: Placed = { use, delivery: { type: 'kept', source }, home }
  const advice = copyAdvice(placed, { stack, isRepository: false })
  return findingAt(
    use,
    `${use.name} is not on ${home.name} and cannot be copied, because ${reason}: ${advice}`,
  )
}

/**
 * Says that a deployment leaves the node's files alone. `differing` lists the project's files that
 * differ from the node's, and is undefined if the files were not compared.
 */
export function differenceWarning(
  copy: NodeCopy,
  differing: readonly string[] | undefined,
): Finding {
  const { use, source, home } = copy
  const [first, ...others] = differing ?? []
  const more = others.length === 0 ? '' : ` (and ${others.length} more)`
  const difference =
    first === undefined ? '' : `${use.name}${first}${more} differs from the file on ${home.name}. `
  const readOnly = use.isWritable
    ? ' If no container writes there, add ":ro", so that each deployment sends your edits.'
    : ''
  return findingAt(use, `${difference}${unsentText(use, source, home.name)}${readOnly}`)
}

function unsentText(use: BindUse, source: string, node: string): string {
  const slash = isLocalFile(use) ? '' : '/'
  // A container keeps its mounted file if another file takes that name.
  const options = isLocalFile(use) ? '-a --inplace' : '-a'
  const command = `rsync ${options} ${shellWord(`${use.path}${slash}`)} ${shellWord(`root@${node}:${source}${slash}`)}`
  return `The service uses ${source} on ${node}, so this machine's ${use.name} is not sent. To OVERWRITE the node's files with those of this machine, run "${command}".`
}

function findingAt({ key, index }: BindUse, text: string): Finding {
  const place = ['services', key, 'volumes', index]
  return { place, message: `${formatPlace(place)}: ${text}` }
}

/** Says how to give the node a copy of its own, which the container can change. */
function copyAdvice(
  { use: { path }, delivery, home }: Placed,
  { stack, isRepository }: Pick<TextContext, 'stack' | 'isRepository'>,
): string {
  const [directory, node] = [`/srv/${stack}`, shellWord(home?.name ?? 'NODE')]
  const at = path.lastIndexOf('/')
  const [parent, last] = [path.slice(0, at) || '/', path.slice(at + 1)]
  if (isRepository) {
    const copy = `${directory}/${last}`
    const data = 'source' in delivery ? `any data in ${delivery.source} and then ` : ''
    return `copy ${data}the files from a clone to ${copy} on ${node}, run "agent stack allow ${stack} ${shellWord(`bind:${copy}`)}", and commit ${copy} as the source`
  }
  const command = `tar -C ${shellWord(parent)} -cf - ${shellWord(last)} | ssh root@${node} 'mkdir -p ${directory} && tar -C ${directory} -xf -'`
  return `copy it with "${command}", and write ${directory}/${last} as the source`
}

/** Matches the names that nearly always belong to a file. */
const fileNames =
  /\.(conf|cfg|cnf|ini|json|ya?ml|toml|xml|env|sh|sql|pem|crt|key|txt)$|\/[A-Z][a-z]+file$/

function keptWarnings(
  { use, delivery, home }: Placed,
  { isLocal, isRepository }: TextContext,
): readonly string[] {
  if (delivery.type !== 'kept') return []
  const { source, isCopyIgnored = false } = delivery
  const node = home?.name ?? 'NODE'
  if (delivery.initial?.tree.files.length && use.isWritable) {
    return [
      `Each node keeps its own ${use.name}, so your later edits reach only new nodes. If no container writes there, add ":ro", so that each deployment sends your edits.`,
    ]
  }
  // `undeliveredWarnings` covers this case.
  if (isCopyIgnored && isRepository) return []
  // A move leaves the old files in the project. They must not be offered as a replacement.
  if (isCopyIgnored && isLocal && source === use.path && home?.recorded.has(source)) {
    return [
      `The current data of ${use.name} is on ${node}. The service does not use this machine's files at that path.`,
    ]
  }
  if (delivery.copy !== undefined) return []
  if (isCopyIgnored) return [unsentText(use, source, node)]
  const isMissing =
    home === undefined
      ? use.name !== undefined && use.local === 'missing'
      : home.kinds.get(source) === 'missing' && !home.recorded.has(source)
  if (!isMissing || !fileNames.test(source) || use.volume.bind?.create_host_path === false)
    return []
  const remedy =
    isRepository && use.name !== undefined
      ? 'commit the file'
      : `remove the stack and ${source} on ${node}, create the file, and deploy again`
  return [
    `${use.name ?? source} does not exist, so it is created as a directory, as under Compose. If the service expects a file, ${remedy}.`,
  ]
}

/**
 * Names the committed files that a service does not get, because it mounts the node's own path. They
 * are not sent unasked, because they could hide data that the container has written.
 */
export function undeliveredWarnings(
  mounts: readonly Placed[],
  sentFiles: readonly SentFile[],
  { readTree }: TextContext,
): readonly Finding[] {
  const delivered = new Set(sentFiles.map(({ object }) => object.file))
  return mounts.flatMap(({ use, delivery, home }) => {
    if (delivery.type !== 'kept' || delivery.isCopyIgnored !== true) return []
    const { key, index, name, volume } = use
    const place = ['services', key, 'volumes', index]
    const warn = (what: string, remedy: string): readonly Finding[] => {
      const message = `${formatPlace(place)}: The container does not get the repository's ${what}, because it uses ${delivery.source} on ${home?.name ?? 'its node'}, which may hold data. ${remedy} To keep using only the node's files, remove ${name} from the repository and keep the mount.`
      return [{ place, message }]
    }
    const tree = readTree(use.path)
    if (typeof tree === 'string') return warn(`${name}`, `It cannot be sent, because ${tree}.`)
    const [first, ...others] = tree.files.filter(
      ({ path, sizeBytes }) =>
        sizeBytes > 0 &&
        !delivered.has(`${use.path}${path}`) &&
        !placeholders.some((each) => path.endsWith(`/${each}`)),
    )
    if (first === undefined) return []
    const file = `${name}${first.path}`
    const whole =
      use.isWritable && volume.type === 'bind'
        ? `If no container writes to ${name}, add ":ro" to its mounts. Otherwise, give`
        : 'Give'
    return warn(
      others.length === 0 ? file : `${file} and ${others.length} more`,
      `${whole} each file that the container only reads a mount such as "${file}:${cleanPath(volume.target ?? '')}${first.path}:ro".`,
    )
  })
}

/** Warns if a deployment from another directory gives a service other data than it had. */
function switchWarnings({ use, delivery, home }: Placed, { remembered }: TextContext): string[] {
  const old = remembered.get(use.name ?? '') ?? sent
  if (delivery.type !== 'kept' || delivery.source === old || !use.isWritable) return []
  if (home === undefined || !home.recorded.has(old)) return []
  if (home.kinds.get(old) === 'missing' && hasPath(home, delivery.source)) {
    return [
      `${use.name} is now ${delivery.source}, but tasks have kept their data in ${old} on ${home.name}, which no longer exists. If you have renamed that directory, the data stays in use. Its earlier copies and backups belong to the old path.`,
    ]
  }
  return [
    `${use.name} is now ${delivery.source}, but tasks have kept their data in ${old} on ${home.name}. That data, its copies and its backups are no longer used. To return to them, deploy from the previous directory.`,
  ]
}

/** Names the project's paths that a group with copies mounts from its home, but does not copy. */
export function uncopiedWarnings(group: readonly Placed[]): readonly Finding[] {
  const data = group.filter(({ use }) => use.isWritable && !isLocalFile(use))
  return group.flatMap(({ use, delivery }) => {
    if (delivery.type !== 'kept' || use.name === undefined || !hasContent(use)) return []
    if (data.some((each) => isWithin(use.path, each.use.path))) return []
    const place = ['services', use.key, 'volumes', use.index]
    const remedy = use.isWritable
      ? 'If the container only reads the file, add ":ro". Otherwise, keep it in a mounted directory.'
      : 'Copy it to the other nodes yourself.'
    const message = `${formatPlace(place)}: ${use.name} is neither copied nor sent, so the service can move or fail over only to a node that has ${delivery.source}. ${remedy}`
    return [{ place, message }]
  })
}

function sentWarnings(placed: Placed, around: TextContext): string[] {
  const { remembered, deployed } = around
  const { use, delivery, home } = placed
  if (delivery.type !== 'sent' || !use.isWritable) return []
  const { source, tree } = delivery
  const node = home?.name ?? 'its node'
  const old = remembered.get(use.name ?? '') ?? sent
  const sentences = [
    `The mount is writable, but the container cannot change the sent ${source === undefined ? 'copy' : 'files'} of ${use.name}.`,
    ...(source === undefined ? [] : [`New files are kept in ${source} on ${node}.`]),
    ...(old !== sent && hasPath(home, old) ? [`${old} on ${node} is no longer used.`] : []),
    `If the container only reads, add ":ro". Otherwise, ${copyAdvice(placed, around)}.`,
  ]
  const target = cleanPath(use.volume.target ?? '')
  const current = new Set(tree.files.map(({ path }) => `${target}${path}`))
  const removed = (deployed.get(use.key)?.fileTargets ?? [])
    .filter((each) => source !== undefined && isWithin(each, target) && !current.has(each))
    .map((each) => shellWord(`${source}${each.slice(target.length)}`))
  const leftovers = `Files that are no longer sent leave empty files behind. After the update, run "agent node exec NODE rm ${removed.join(' ')}" for ${node}.`
  return [sentences.join(' '), ...(removed.length === 0 ? [] : [leftovers])]
}

/** Names the home of a stack, and the services that cannot share it. One node needs no mention. */
export function homesText(
  homes: ReadonlyMap<string, HostNode>,
  home: HostNode | undefined,
  { stack, nodes, deployed }: TextContext & { readonly nodes: readonly HostNode[] },
): string {
  if (nodes.length < 2) return ''
  return [...Map.groupBy(homes.keys(), (key) => homes.get(key))]
    .sort(([a], [b]) => Number(b === home) - Number(a === home))
    .map(([node, keys], at) =>
      at === 0
        ? `The home of stack ${stack} is ${node?.name}.`
        : `The home of ${keys.join(', ')} is ${node?.name}, ${keys.every((key) => deployed.has(key) || node?.running.has(key)) ? 'as before' : 'because of the data or devices there'}.`,
    )
    .join(' ')
}

/** Explains why a read-only path keeps all replicas of a service on one node. */
export function unspreadText(
  use: BindUse,
  home: HostNode,
  { readTree }: Pick<TextContext, 'readTree'>,
): string {
  const tree = hasContent(use) ? readTree(use.path) : 'it is missing or empty'
  const reason = typeof tree === 'string' ? tree : 'it is not a plain mount of the project'
  return `All replicas run on ${home.name}, because ${use.name} cannot be sent to other nodes: ${reason}. To spread them, build the files into the image.`
}
