// Implements `inspect`, which finds an object of any kind by its name or ID. It is the only command
// that inspects tasks.

import { formatIp, parseIp } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { type InspectedObject, inspectAll } from '../output/inspect.ts'
import { containerOfName, taskOfName } from '../tasks/task-names.ts'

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
  { name: 'container', type: 'container.InspectResponse', find: findContainer },
  { name: 'image', type: 'image.InspectResponse', find: at('/images', '/json') },
  { name: 'network', type: 'network.Inspect' },
  volume,
  { name: 'service', type: 'swarm.Service', isOfCluster: true },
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
 * A search looks for containers and volumes on this node first. A name such as web.1 therefore means
 * the task, and a service precedes another node's volume of the same name.
 */
const ownFinders: Readonly<Record<string, Finder>> = { container: getContainer, volume: getVolume }
const searched = [
  ...kinds.map((kind) => ({ ...kind, ...defined({ find: ownFinders[kind.name] }) })),
  volume,
]

async function search(context: CommandContext, name: string): Promise<InspectedObject> {
  for (const kind of searched) {
    try {
      return await get(context, kind, name)
    } catch (error) {
      if (hasCode(error, 'unavailable') && kind.isOfCluster && (await isNoManager(context.api))) {
        const own = await containerOfName(context, name, { isChange: false })
        if (own !== name) return search(context, own)
        throw exitError(`No such object: ${name} (only managers can look up cluster objects)`, 1)
      }
      // The name of a service need not be a valid name for an image or a host. Skep's own kinds may
      // also be unknown to the agent, or hidden from the user's role.
      const isOptional = kind.name === 'image' || kind.type === undefined
      const isSkipped = isOptional && hasCode(error, 'bad-request', 'not-supported')
      if (!hasCode(error, 'not-found') && !isSkipped) throw error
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

async function findContainer(context: CommandContext, name: string): Promise<InspectedObject> {
  return getContainer(context, await containerOfName(context, name, { isChange: false }))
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

async function findTask(context: CommandContext, name: string): Promise<InspectedObject> {
  const task = name.includes('.') ? await taskOfName(context, name, { isChange: false }) : undefined
  return at('/tasks')(context, task?.ID ?? name)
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
