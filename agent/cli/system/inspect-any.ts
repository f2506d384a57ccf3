// Implements `inspect`, which finds an object of any kind by its name or ID. It is the only command
// that inspects tasks.

import { hasCode } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { type InspectedObject, inspectAll } from '../output/inspect.ts'

interface Kind {
  readonly name: string
  /** The Go type name that appears in the error messages of --format templates. */
  readonly type: string
  /** The text that follows the object's name in the API path. */
  readonly suffix?: string
  /** Whether only managers can look up objects of this kind. */
  readonly isOfCluster?: boolean
}

/** The kinds of object, in the order in which they are searched. */
const kinds: readonly Kind[] = [
  { name: 'container', type: 'container.InspectResponse', suffix: '/json' },
  { name: 'image', type: 'image.InspectResponse', suffix: '/json' },
  { name: 'network', type: 'network.Inspect' },
  { name: 'volume', type: 'volume.Volume' },
  { name: 'service', type: 'swarm.Service', isOfCluster: true },
  { name: 'task', type: 'swarm.Task', isOfCluster: true },
  { name: 'node', type: 'swarm.Node', isOfCluster: true },
  { name: 'secret', type: 'swarm.Secret', isOfCluster: true },
  { name: 'config', type: 'swarm.Config', isOfCluster: true },
]

export async function inspectAny({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const wanted = flags.text('type')
  const only = kinds.find(({ name }) => name === wanted)
  if (wanted !== '' && only === undefined) {
    const known = kinds.map(({ name }) => name).join(', ')
    throw exitError(`${JSON.stringify(wanted)} is not a valid value for --type: use ${known}`, 1)
  }
  await inspectAll(io.stdout, {
    names: args,
    format: flags.text('format'),
    type: '',
    isRawToo: true,
    find: (name) => (only === undefined ? search(api, name) : get(api, only, name)),
  })
  return undefined
}

async function search(api: ApiClient, name: string): Promise<InspectedObject> {
  for (const kind of kinds) {
    try {
      return await get(api, kind, name)
    } catch (error) {
      if (hasCode(error, 'unavailable') && kind.isOfCluster === true && (await isNoManager(api))) {
        throw exitError(`No such object: ${name} (only managers can look up cluster objects)`, 1)
      }
      // If the argument is not a valid image name, the search continues with the other kinds of
      // object. The same argument may be a valid service name.
      const isNoImage = kind.name === 'image' && hasCode(error, 'bad-request')
      if (!hasCode(error, 'not-found') && !isNoImage) throw error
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

async function get(api: ApiClient, kind: Kind, name: string): Promise<InspectedObject> {
  const found = await api.getRaw(`/${kind.name}s/${encodeURIComponent(name)}${kind.suffix ?? ''}`)
  return { ...found, type: kind.type }
}
