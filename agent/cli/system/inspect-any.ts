// Implements `inspect`, which finds an object of any kind by its name or ID. It is the only command
// that inspects tasks.

import { formatIp, parseIp } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import { isForbidden } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { type InspectedObject, inspectAll } from '../output/inspect.ts'
import { findContainer, onlyOwnTask, resolveIfKnown, tasksOf } from '../tasks/find-container.ts'
import { taskIdLabel } from '../tasks/own-tasks.ts'
import { resolveName, resolveServiceNames, type Target } from '../tasks/resolve-name.ts'

/** Throws `not-found` if there is no such object. */
type Finder = (context: CommandContext, name: string) => Promise<InspectedObject>

interface Kind {
  readonly name: string
  /** The Go type name that appears in the error messages of --format templates. */
  readonly type?: string
  /** The default asks Docker's route for the kind. */
  readonly find?: Finder
  /** Whether only managers can look up objects of this kind. */
  readonly isOfCluster?: boolean
}

const at =
  (start: string, end = ''): Finder =>
  ({ api }, name) =>
    api.getRaw(`${start}/${encodeURIComponent(name)}${end}`)

const getContainer = at('/containers', '/json')
const getVolume = at('/volumes')
const volume: Kind = { name: 'volume', type: 'volume.Volume', find: findVolume }

/** The kinds of object, in the order in which they are searched. Skep's own kinds have no Go type. */
const kinds: readonly Kind[] = [
  { name: 'container', type: 'container.InspectResponse', find: inspectContainer },
  { name: 'image', type: 'image.InspectResponse', find: at('/images', '/json') },
  { name: 'network', type: 'network.Inspect' },
  volume,
  { name: 'service', type: 'swarm.Service', isOfCluster: true, find: findService },
  { name: 'task', type: 'swarm.Task', isOfCluster: true, find: findTask },
  { name: 'node', type: 'swarm.Node', isOfCluster: true },
  { name: 'secret', type: 'swarm.Secret', isOfCluster: true },
  { name: 'config', type: 'swarm.Config', isOfCluster: true },
  { name: 'stack', find: findStack },
  { name: 'host', find: at('/skep/hosts') },
  { name: 'key', find: listed('/skep/keys', 'access key') },
  { name: 'token', find: at('/skep/tokens') },
  { name: 'address', find: listed('/skep/addresses', 'floating address') },
]

export async function inspectAny(
  context: CommandContext,
  wanted = context.flags.text('type'),
): Promise<undefined> {
  const only = kinds.find(({ name }) => name === wanted)
  if (wanted !== '' && only === undefined) {
    const known = kinds.map(({ name }) => name).join(', ')
    throw exitError(`${JSON.stringify(wanted)} is not a valid value for --type: use ${known}`, 1)
  }
  await inspectAll(context.io.stdout, {
    names: context.args,
    format: context.flags.text('format'),
    type: 'any',
    isRawToo: only === undefined || only.type !== undefined,
    find: (name) => (only === undefined ? search(context, name) : get(context, only, name)),
  })
  return undefined
}

/**
 * Returns the kinds to search for a name that has been resolved to `target`. A name such as web.1 means
 * the task, and a service precedes another node's volume of the same name.
 */
function searchedKinds(name: string, target: Target | undefined): readonly Kind[] {
  const finders: Readonly<Record<string, Finder>> = {
    container: (context) =>
      getContainer(
        context,
        target?.type === 'own' ? onlyOwnTask(name, target.tasks).containerId : name,
      ),
    volume: getVolume,
    service: (context) => at('/services')(context, target?.type === 'service' ? target.name : name),
    task: (context) => getTask(context, name, target),
  }
  const shown = shownKinds(name, target)
  const searched = kinds
    .filter((kind) => !resolvedKinds.includes(kind.name) || shown.includes(kind.name))
    .map((kind) => ({ ...kind, ...defined({ find: finders[kind.name] }) }))
  return [...searched, volume]
}

const resolvedKinds = ['container', 'service', 'task']

/** As in Docker, the name or ID of a task's container shows the container rather than the task. */
function shownKinds(name: string, target: Target | undefined): readonly string[] {
  switch (target?.type) {
    case undefined:
      return resolvedKinds
    case 'service':
      return ['service']
    case 'slot':
      return ['task']
    case 'task':
      return target.task.ID.startsWith(name) ? ['task'] : ['container', 'task']
    case 'container':
      return ['container']
    case 'own':
      // A worker cannot show a service.
      return target.tasks.some(({ slotName }) => slotName.split('.')[0] === name)
        ? ['service']
        : ['container']
  }
}

async function search(context: CommandContext, name: string): Promise<InspectedObject> {
  const target = await resolveIfKnown(context, name, { isChange: false })
  for (const kind of searchedKinds(name, target)) {
    try {
      return await get(context, kind, name)
    } catch (error) {
      if (hasCode(error, 'unavailable') && kind.isOfCluster && (await isNoManager(context.api))) {
        throw exitError(`No such object: ${name} (only managers can look up cluster objects)`, 1, {
          needsManager: true,
        })
      }
      // The name of a service need not be a valid name for an image or a host. Skep's own kinds may
      // also be unknown to the agent, or hidden from the user's role.
      const isOptional = kind.name === 'image' || kind.type === undefined
      const isSkipped = isOptional && hasCode(error, 'bad-request', 'not-supported')
      const isHidden = isForbidden(error)
      // The managers know a task even while the node of its container is down.
      const isAway =
        kind.name === 'container' && target?.type === 'task' && hasCode(error, 'unavailable')
      if (!hasCode(error, 'not-found') && !isSkipped && !isHidden && !isAway) throw error
    }
  }
  throw exitError(`No such object: ${name}`, 1)
}

/**
 * Reports whether the node is not a manager, by requesting /info. HTTP status 503 from an object
 * lookup is not enough evidence, because a manager also responds with 503 while it is locked or has
 * no leader.
 */
async function isNoManager(api: ApiClient): Promise<boolean> {
  const { Swarm: swarm } = await api.get<InfoJson>('/info')
  return swarm?.ControlAvailable !== true && swarm?.LocalNodeState !== 'locked'
}

async function get(context: CommandContext, kind: Kind, name: string): Promise<InspectedObject> {
  const { type = 'any', find = at(`/${kind.name}s`) } = kind
  if (name === '')
    throw new CodedError('bad-request', `invalid ${kind.name} name or ID: value is empty`)
  return { ...(await find(context, name)), type }
}

async function inspectContainer(context: CommandContext, name: string): Promise<InspectedObject> {
  return getContainer(
    context,
    await findContainer(context, name, { isChange: false, kind: 'container' }),
  )
}

/** Returns this node's volume, or else another node's. Docker and workers know only their own. */
async function findVolume(context: CommandContext, name: string): Promise<InspectedObject> {
  try {
    return await getVolume(context, name)
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    const path = `/skep/volumes/${encodeURIComponent(name)}`
    const [found] = await context.api.get<readonly object[]>(path).catch(() => [])
    if (found === undefined) throw error
    return inspected(found)
  }
}

async function findService(context: CommandContext, name: string): Promise<InspectedObject> {
  const [full = name] = await resolveServiceNames(context, [name], { isChange: false })
  return at('/services')(context, full)
}

async function findTask(context: CommandContext, name: string): Promise<InspectedObject> {
  return getTask(
    context,
    name,
    await resolveName(context, name, { isChange: false, kind: 'service' }),
  )
}

async function getTask(
  context: CommandContext,
  name: string,
  target: Target | undefined,
): Promise<InspectedObject> {
  const [task] =
    target?.type === 'slot' ? await tasksOf(context.api, target, { mayBeDown: true }) : []
  const id = target?.type === 'container' ? target.labels[taskIdLabel] : task?.ID
  return at('/tasks')(context, id ?? name)
}

async function findStack({ api }: CommandContext, name: string): Promise<InspectedObject> {
  return inspected(await (await import('../stacks/stack-inspect.ts')).describeStack(api, name))
}

/** Returns a finder for a kind that the API only lists. */
function listed(path: string, what: string): Finder {
  return async ({ api }, name) => {
    const ip = parseIp(name)
    const all = await api.get<readonly Readonly<Record<string, unknown>>[]>(path)
    const found =
      all.find(({ Name }) => Name === name) ??
      all.find(({ ID, Address }) => ID === name || (ip !== undefined && Address === formatIp(ip)))
    if (found === undefined) throw new CodedError('not-found', `${what} ${name} not found`)
    return inspected(found)
  }
}

function inspected(value: object): InspectedObject {
  return { value, text: JSON.stringify(value) }
}
