// Implements --volumes of `stack rm`. A volume is deleted only if the stack's services or the project's
// files declare it as their own, and no other service mounts it. Directories and backups are kept.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { namespaceLabel } from '../../../core/compose/stack-json.ts'
import { volumeName } from '../../../core/object/stack-names.ts'
import { isReplicaMount, replicaPathOf } from '../../../core/object/volume/replica-volumes.ts'
import { isDirectoryName } from '../../../core/object/volume/volume.ts'
import { isForbidden } from '../api.ts'
import type { MountJson, ServiceJson, VolumeJson } from '../api-json.ts'
import { type CommandContext, exitError, forEachName } from '../command.ts'
import { flagValues } from '../flags/flags.ts'
import { pollEveryMs } from '../interruptible.ts'
import { confirm, withoutMessages, writeLine } from '../messages.ts'
import { projectIfAny } from './project-names.ts'

/** Returns the names of the volumes to delete, after the user has agreed. Nothing is changed yet. */
export async function confirmVolumes(context: CommandContext): Promise<readonly string[]> {
  const { api, args: stacks, flags, io } = context
  const services = await api.get<readonly ServiceJson[]>('/services')
  const { Volumes: all = [] } = await api.get<{ readonly Volumes?: readonly VolumeJson[] }>(
    '/skep/volumes',
  )
  const claims = [...services.flatMap(claimsOf), ...(await projectClaims(context))]
  const doomed: VolumeJson[] = []
  const named = all.filter(({ Name }) => !isDirectoryName(Name))
  for (const [name, places] of Map.groupBy(named, ({ Name }) => Name)) {
    const verdict = judgeVolume(places, { stacks, claims })
    if (verdict === 'delete') doomed.push(...places)
    else if (verdict !== undefined)
      writeLine(io.stderr, `Keeping volume ${name}: ${verdict.reason}`)
  }
  const [first] = doomed
  if (first === undefined) return []
  const lost = doomed.find(
    ({ State, Role }) => Role !== 'copy' && /missing|unreachable/.test(State ?? ''),
  )
  if (lost !== undefined) {
    throw exitError(
      `nothing was removed, because volume ${lost.Name} on ${lost.Node?.Hostname} is ${lost.State}: wait until it is back, or omit --volumes`,
      1,
    )
  }
  // Only an administrator may inspect or delete a volume, and any other client must fail this early.
  await api.get(`/skep/volumes/${encodeURIComponent(first.Name)}`).catch((error: unknown) => {
    if (!isForbidden(error)) throw error
    throw exitError(
      'nothing was removed, because only the role admin may delete volumes: omit --volumes, or use a key with that role',
      1,
    )
  })
  const names = [...new Set(doomed.map(({ Name }) => Name))].toSorted()
  for (const { Name, Node, Role } of all.filter((each) => outlivesRemoval(each, names))) {
    const reason =
      Role === 'copy'
        ? 'the node is unreachable, and sets this copy aside when it returns'
        : `it was set aside; to delete its data, run "agent volume discard ${shellWord(Name)}"`
    writeLine(io.stderr, `Keeping volume ${Name} on ${Node?.Hostname}: ${reason}`)
  }
  if (flags.isOn('force')) return names
  const list = names.map((name) => {
    const places = doomed.filter(({ Name }) => Name === name)
    const nodes = places.map(
      ({ Node, Role }) => `${Node?.Hostname}${Role === 'copy' ? ' (copy)' : ''}`,
    )
    return `  ${name} on ${nodes.toSorted().join(', ')}`
  })
  const warning = `This removes stack ${stacks.join(', ')} and DELETES THE DATA in these volumes. Backups are kept.\n${list.join('\n')}`
  if (!io.stdin.isTty)
    throw exitError(
      `${warning}\nNothing was removed, because there is no terminal on which to confirm this. To confirm it, add --force.`,
      1,
    )
  if (!(await confirm(io, `WARNING! ${warning}`))) throw exitError('Nothing was removed.', 1)
  return names
}

function outlivesRemoval({ Name, Role, State }: VolumeJson, names: readonly string[]): boolean {
  if (Role === 'set-aside') return names.includes(Name.slice(0, Name.lastIndexOf('_')))
  return Role === 'copy' && State === 'unreachable' && names.includes(Name)
}

/** A mount of a service, or a declaration in a Compose file, that may refer to a volume. */
interface Claim {
  readonly stack: string
  readonly user: string
  /** False for an external volume. */
  readonly isOwn: boolean
  readonly covers: (volume: string) => boolean
  /** True if the name has a template, so that `covers` may also accept unrelated volumes. */
  readonly isVague: boolean
}

function judgeVolume(
  places: readonly VolumeJson[],
  { stacks, claims }: { readonly stacks: readonly string[]; readonly claims: readonly Claim[] },
): 'delete' | { readonly reason: string } | undefined {
  const name = places[0]?.Name ?? ''
  const creators = places.flatMap(({ Labels }) => Labels?.[namespaceLabel] ?? [])
  const isCreated = creators.some((stack) => stacks.includes(stack))
  const covering = claims.filter(({ covers }) => covers(name))
  const own = covering.filter(
    ({ stack, isVague }) => stacks.includes(stack) && (isCreated || !isVague),
  )
  if (own.length === 0) {
    const remedy = `to delete its data, run "agent volume rm ${shellWord(name)}"`
    return isCreated ? { reason: `the stack no longer declares it; ${remedy}` } : undefined
  }
  if (own.some(({ isOwn }) => !isOwn)) return { reason: 'it is external' }
  const other = covering.find(({ stack }) => !stacks.includes(stack))
  if (other !== undefined) return { reason: `service ${other.user} uses it` }
  const creator = creators.find((stack) => !stacks.includes(stack))
  return creator === undefined ? 'delete' : { reason: `stack ${creator} created it` }
}

function claimsOf({ Spec }: ServiceJson): readonly Claim[] {
  const [user, stack] = [Spec?.Name ?? '', Spec?.Labels?.[namespaceLabel] ?? '']
  const claimOf = ({
    Source: source = '',
    Target: target = '',
    VolumeOptions,
  }: MountJson): Claim => {
    const isReplica = isReplicaMount(user, { source, target })
    const pattern = new RegExp(
      `^${source
        .split(/\{\{.*?\}\}/)
        .map((part) => part.replace(/\W/g, '\\$&'))
        .join('.+')}$`,
    )
    return {
      stack,
      user,
      isOwn: isReplica || VolumeOptions?.Labels?.[namespaceLabel] === stack,
      covers: (name) =>
        isReplica ? isReplicaMount(user, { source: name, target }) : pattern.test(name),
      isVague: !isReplica && source.includes('{{'),
    }
  }
  const mounts = Spec?.TaskTemplate?.ContainerSpec?.Mounts ?? []
  return mounts.filter(({ Type, Source }) => Type === 'volume' && Source).map(claimOf)
}

/** The files still name the volumes after an earlier `stack rm` has removed the services. */
async function projectClaims(context: CommandContext): Promise<readonly Claim[]> {
  const { stack = '' } = (await projectIfAny(context)) ?? {}
  if (!context.args.includes(stack)) return []
  const given = new Map<string, readonly string[]>([['profile', ['*']]])
  if (context.flags.isSet('compose-file'))
    given.set('compose-file', context.flags.all('compose-file'))
  const quiet = {
    ...context,
    io: withoutMessages(context.io),
    args: [stack],
    flags: flagValues([], given),
  }
  const { loadFiles } = await import('./resolve/compose-files.ts')
  try {
    const { file } = await loadFiles(quiet, { isInterpolating: true, isForCluster: true })
    const common = { stack, user: '', isVague: false }
    const declared = Object.entries(file.volumes ?? {}).map(([key, volume]): Claim => {
      const isOwn = volume.external !== true
      const name = isOwn ? volumeName(stack, key, volume) : (volume.name ?? key)
      return { ...common, isOwn, covers: (each) => each === name }
    })
    const ofReplicas = Object.keys(file.services).map((key): Claim => {
      const covers = (name: string): boolean =>
        replicaPathOf(volumeName(stack, key), name) !== undefined
      return { ...common, isOwn: true, covers }
    })
    return [...declared, ...ofReplicas]
  } catch (error) {
    if (error instanceof CodedError) return []
    throw error
  }
}

/** A node removes a task's container shortly after the task has ended. */
const releaseMsMax = 30_000

export function deleteVolumes(
  { api, io }: CommandContext,
  names: readonly string[],
): Promise<void> {
  const endMs = io.now() + releaseMsMax
  return forEachName(names, async (name) => {
    writeLine(io.stdout, `Removing volume ${name}`)
    for (;;) {
      try {
        return await api.delete<void>(`/skep/volumes/${encodeURIComponent(name)}`)
      } catch (error) {
        if (!hasCode(error, 'conflict') || io.now() >= endMs) throw error
      }
      await io.sleep(pollEveryMs)
    }
  })
}
