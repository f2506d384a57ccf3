// Lets the volume commands accept "data" for the volume "shop_data" in the directory of a project.

import { record } from '../../../core/base/loose-json.ts'
import { volumeName } from '../../../core/object/stack-names.ts'
import type { ServiceJson, VolumeJson } from '../api-json.ts'
import { type CommandContext, exitError, unlessFailing } from '../command.ts'
import { confirm, writeWarning } from '../messages.ts'
import type { Project } from '../stacks/find-project.ts'
import { checkOrigin, projectIfAny } from '../stacks/project-names.ts'

export interface VolumeNameUse {
  readonly effect: 'reads' | 'changes' | 'deletes'
  /** True if every argument names a volume, and not only the first. */
  readonly isList: boolean
}

/**
 * Replaces each key of the project's `volumes` with the name of its volume, unless a volume has the key
 * as its own name. A script may remove a name precisely because no such volume should exist, so only a
 * person can confirm that a short name deletes data.
 */
export async function withVolumeNames(
  context: CommandContext,
  { effect, isList }: VolumeNameUse,
): Promise<CommandContext> {
  const { api, args, flags, io, path } = context
  const project = await projectIfAny(context)
  if (project === undefined) return context
  const names = isList ? args : args.slice(0, 1)
  // The --from of `volume mv` names a node.
  const sources = path.endsWith(' restore') ? flags.all('from') : []
  const declared = [...declaredVolumes(project)].filter(
    ([key, name]) => key !== name && [...names, ...sources].includes(key),
  )
  if (declared.length === 0) return context
  const list = await unlessFailing(
    api.get<{ readonly Volumes?: readonly VolumeJson[] }>('/skep/volumes'),
  )
  const full = new Map(
    declared.filter(([key]) => list && !list.Volumes?.some(({ Name }) => Name === key)),
  )
  if (full.size === 0) return context
  const example = [...full.values()].join(', ')
  if (effect === 'deletes' && !(io.stdin.isTty && io.stdout.isTty)) {
    writeWarning(
      io,
      `Without a terminal, this command takes ${[...full.keys()].join(', ')} literally, and no volume has that name. To delete the project's data, give the full name: ${example}.`,
    )
    return context
  }
  const services = await api.get<readonly ServiceJson[]>('/services')
  await checkOrigin(context, project, { isChange: effect !== 'reads', services, example })
  const warning = `WARNING! "${path}" will DELETE DATA of ${example}.`
  if (effect === 'deletes' && !(await confirm(io, warning)))
    throw exitError('nothing was deleted', 1)
  const expand = (name: string): string => full.get(name) ?? name
  const all = (flag: string): readonly string[] =>
    flag === 'from' && sources.length > 0 ? sources.map(expand) : flags.all(flag)
  const expanded = [...names.map(expand), ...args.slice(names.length)]
  return { ...context, args: expanded, flags: { ...flags, all } }
}

/** Maps keys to names. A name that depends on a variable is left out. */
function declaredVolumes({ stack, sources }: Project): ReadonlyMap<string, string> {
  const merged = new Map<string, Readonly<Record<string, unknown>>>()
  for (const { data } of sources.values()) {
    for (const [key, volume] of Object.entries(record(record(data)['volumes'])))
      merged.set(key, { ...merged.get(key), ...record(volume) })
  }
  const entries = [...merged].flatMap(([key, { name, external }]) => {
    const found = name ?? record(external)['name'] ?? (external ? key : volumeName(stack, key))
    return typeof found === 'string' && !found.includes('$') ? [[key, found] as const] : []
  })
  return new Map(entries)
}
