// Words the decisions of bind-plan.ts for the user who deploys the stack.

import { shellWord } from '../../base/shell-word.ts'
import { cleanPath, isWithin } from '../../object/volume/task-storage.ts'
import { sent } from '../../spec/project-home.ts'
import { type Finding, formatPlace } from '../place.ts'
import { type DeployedBinds, type HomeContext, hasPath, type Placed } from './bind-home.ts'
import { hasContent, isLocalFile } from './bind-uses.ts'

interface TextContext extends HomeContext {
  readonly deployed: ReadonlyMap<string, DeployedBinds>
}

/** Returns a line such as "Kept on n1: ./data (new). Sent read-only: ./nginx.conf." */
export function summaryOf(placed: readonly Placed[]): string {
  const items = placed.flatMap(({ use: { name, path }, delivery, home }) => {
    if (delivery.type === 'sent') return [{ lead: 'Sent as read-only copies', text: name ?? path }]
    if (delivery.type !== 'kept') return []
    const { source } = delivery
    const isNew = home?.kinds.get(source) === 'missing'
    const text = `${name ?? path}${source === path ? '' : ` at ${source}`}${isNew ? ' (new)' : ''}`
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
  const place = ['services', placed.use.key, 'volumes', placed.use.index]
  const findings = (texts: readonly string[]): readonly Finding[] =>
    texts.map((text) => ({ place, message: `${formatPlace(place)}: ${text}` }))
  return {
    warnings: findings([
      ...keptWarnings(placed, around),
      ...switchWarnings(placed, around),
      ...sentWarnings(placed, around),
    ]),
    problems: findings(problemsOf(placed, around)),
  }
}

function problemsOf(placed: Placed, { stack }: TextContext): readonly string[] {
  const { use, delivery, home } = placed
  if (delivery.type === 'absent') {
    return [
      `an earlier deployment sent ${use.name}, but ${use.path} is missing or empty on this machine: restore it, or deploy from the machine that has it`,
    ]
  }
  if (delivery.type !== 'unsendable') return []
  return [
    `${use.name} is not on ${home?.name ?? 'the nodes'} and cannot be sent, because ${delivery.reason}: ${copyAdvice(placed, stack)}`,
  ]
}

/** Says how to give the node a copy of its own, which the container can change. */
function copyAdvice({ use: { path }, home }: Placed, stack: string): string {
  const [directory, node] = [`/srv/${stack}`, shellWord(home?.name ?? 'NODE')]
  const at = path.lastIndexOf('/')
  const [parent, last] = [path.slice(0, at) || '/', path.slice(at + 1)]
  const command = `tar -C ${shellWord(parent)} -cf - ${shellWord(last)} | ssh root@${node} 'mkdir -p ${directory} && tar -C ${directory} -xf -'`
  return `copy it with "${command}", and write ${directory}/${last} as the source`
}

/** Matches the names that nearly always belong to a file. */
const fileNames =
  /\.(conf|cfg|cnf|ini|json|ya?ml|toml|xml|env|sh|sql|pem|crt|key|txt)$|\/[A-Z][a-z]+file$/

function keptWarnings(
  { use, delivery, home }: Placed,
  { isLocal }: TextContext,
): readonly string[] {
  if (delivery.type !== 'kept') return []
  const { source, isCopyIgnored = false } = delivery
  const node = home?.name ?? 'NODE'
  // A move leaves the old files in the project. They must not be offered as a replacement.
  if (isCopyIgnored && isLocal && source === use.path && home?.recorded.has(source)) {
    return [
      `The current data of ${use.name} is on ${node}. The service does not use this machine's files at that path.`,
    ]
  }
  if (isCopyIgnored) {
    const slash = isLocalFile(use) ? '' : '/'
    const command = `rsync -a ${shellWord(`${use.path}${slash}`)} ${shellWord(`root@${node}:${source}${slash}`)}`
    return [
      `The service uses ${source} on ${node}, so this machine's ${use.name} is not sent. To OVERWRITE the node's files with those of this machine, run "${command}".`,
    ]
  }
  const isMissing = home?.kinds.get(source) === 'missing' && !home.recorded.has(source)
  if (!isMissing || !fileNames.test(source) || use.volume.bind?.create_host_path === false)
    return []
  return [
    `${use.name ?? source} does not exist, so it is created as a directory, as under Compose. If the service expects a file, remove the stack and ${source} on ${node}, create the file, and deploy again.`,
  ]
}

/** Warns if a deployment from another directory gives a service other data than it had. */
function switchWarnings({ use, delivery, home }: Placed, { remembered }: TextContext): string[] {
  const old = remembered.get(use.name ?? '') ?? sent
  if (delivery.type !== 'kept' || delivery.source === old || !use.isWritable) return []
  if (home === undefined || !home.recorded.has(old)) return []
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

function sentWarnings(placed: Placed, { stack, remembered, deployed }: TextContext): string[] {
  const { use, delivery, home } = placed
  if (delivery.type !== 'sent' || !use.isWritable) return []
  const { source, tree } = delivery
  const node = home?.name ?? 'its node'
  const old = remembered.get(use.name ?? '') ?? sent
  const sentences = [
    `The mount is writable, but the container cannot change the sent ${source === undefined ? 'copy' : 'files'} of ${use.name}.`,
    ...(source === undefined ? [] : [`New files are kept in ${source} on ${node}.`]),
    ...(old !== sent && hasPath(home, old) ? [`${old} on ${node} is no longer used.`] : []),
    `If the container only reads, add ":ro". Otherwise, ${copyAdvice(placed, stack)}.`,
  ]
  const target = cleanPath(use.volume.target ?? '')
  const current = new Set(tree.files.map(({ path }) => `${target}${path}`))
  const removed = (deployed.get(use.key)?.fileTargets ?? [])
    .filter((each) => source !== undefined && isWithin(each, target) && !current.has(each))
    .map((each) => shellWord(`${source}${each.slice(target.length)}`))
  const leftovers = `Files that are no longer sent leave empty files behind. After the update, run "rm ${removed.join(' ')}" on ${node}.`
  return [sentences.join(' '), ...(removed.length === 0 ? [] : [leftovers])]
}
