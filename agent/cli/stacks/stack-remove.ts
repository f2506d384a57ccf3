// Implements `stack rm`, which removes the objects of a stack one by one. A service is removed before
// its dependencies.

import { startGroups } from '../../../core/stack/order.ts'
import { type ApiClient, formatFilters, isForbidden } from '../api.ts'
import type { NetworkJson, ObjectJson, ServiceJson, TaskJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { attempt, type CommandContext, messageOf, throwAll } from '../command.ts'
import { writeLine } from '../messages.ts'
import { compareText } from '../output/natural-order.ts'
import { waitUntilStopped } from '../tasks/stop-wait.ts'
import { shouldWait } from '../wait-limit.ts'
import { warnOfLostTasks } from './lost-tasks.ts'
import { warnOfServiceName } from './project-names.ts'
import {
  checkStackName,
  readLeftStack,
  sourcePath,
  sourcesByStack,
  stackFilter,
} from './stack-list.ts'

/** The objects that belong to a stack. */
interface StackObjects {
  readonly services: readonly ServiceJson[]
  readonly networks: readonly NetworkJson[]
  readonly secrets: readonly ObjectJson[]
  readonly configs: readonly ObjectJson[]
}

/** Returns all objects that carry the stack's label. */
async function stackObjects(api: ApiClient, stack: string): Promise<StackObjects> {
  const query = { filters: formatFilters(stackFilter(stack)) }
  return {
    services: await api.get('/services', { query }),
    networks: await api.get('/networks', { query }),
    secrets: await api.get('/secrets', { query }),
    configs: await api.get('/configs', { query }),
  }
}

/** Runs `stack rm`. */
export async function removeStacks(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  for (const stack of args) checkStackName(stack)
  const data = flags.isOn('volumes') ? await import('./stack-data.ts') : undefined
  const volumes = (await data?.confirmVolumes(context)) ?? []
  const errors: string[] = []
  const removed: string[] = []
  const lost = new Set<string>()
  const sources = await sourcesByStack(api)
  for (const stack of args) {
    // Otherwise the next commit would create the stack again.
    if (sources.has(stack)) {
      await attempt(`failed to unfollow stack ${stack}`, () => api.delete(sourcePath(stack)))
      writeLine(io.stdout, `Stack ${stack} no longer follows its source`)
    }
    // This comes first, because the removal deletes the tasks of lost nodes.
    const query = { filters: formatFilters(stackFilter(stack)) }
    const tasks = await api.get<readonly TaskJson[]>('/tasks', { query }).catch(() => [])
    for (const id of await warnOfLostTasks(context, stack, tasks)) lost.add(id)
    const { services, networks, secrets, configs } = await stackObjects(api, stack)
    const all = [
      ...dependentsFirst(services),
      ...named('secret', await withoutStateTarget(context, secrets)),
      ...named('config', configs),
      ...networks.map(({ Id: id, Name: name = '' }) => ({ kind: 'network', id, name })),
    ]
    if (all.length === 0) {
      // A key for another stack sees no objects either.
      const refusal = await readLeftStack(api, stack).catch((error: unknown) => error)
      if (isForbidden(refusal)) throw refusal
      if (volumes.length + secrets.length === 0)
        writeLine(io.stderr, `Nothing found in stack: ${stack}`)
      if (!flags.isSet('compose-file')) await warnOfServiceName(context, stack)
      continue
    }
    const isWhole = await removeAll({ api, io }, all)
    if (!isWhole) errors.push(`failed to remove some resources from stack: ${stack}`)
    else removed.push(stack)
  }
  const kept = volumes.length > 0 ? ' Its volumes were not deleted.' : ''
  for (const stack of volumes.length > 0 || shouldWait(context) ? removed : []) {
    const continuing = `The removal of stack ${stack} continues in the background.${kept}`
    // Volumes are deleted only after all tasks have ended.
    await awaitRemoval(context, stack, { lost, isEveryTaskAwaited: volumes.length > 0, continuing })
  }
  throwAll(errors.map((error) => (kept === '' ? error : `${error}.${kept}`)))
  await data?.deleteVolumes(context, volumes)
  return undefined
}

/** Leaves out the secret that the backups of the cluster state use, because they outlive the stack. */
async function withoutStateTarget(
  { api, io }: CommandContext,
  secrets: readonly ObjectJson[],
): Promise<readonly ObjectJson[]> {
  if (secrets.length === 0) return secrets
  // A client that may not read the schedule gets the leader's refusal instead.
  const schedule = await api
    .get<{ readonly Target?: string }>('/skep/backup/schedule')
    .catch(() => undefined)
  const kept = secrets.find(
    ({ Spec }) => schedule?.Target !== undefined && Spec?.Name === schedule.Target,
  )
  if (kept !== undefined)
    writeLine(
      io.stdout,
      `Keeping secret ${schedule?.Target}, because the backups of the cluster state use it`,
    )
  return secrets.filter((each) => each !== kept)
}

/** Waits for the stack's tasks, except for those in `lost` unless `isEveryTaskAwaited` is true. */
async function awaitRemoval(
  context: CommandContext,
  stack: string,
  how: {
    readonly lost: Set<string>
    readonly isEveryTaskAwaited: boolean
    readonly continuing: string
  },
): Promise<void> {
  const { lost, isEveryTaskAwaited, continuing } = how
  // A node can be lost during the wait, and the leader then deletes its tasks.
  let before: readonly TaskJson[] = []
  const warn = async (living: readonly TaskJson[]): Promise<void> => {
    const tasks = [...before, ...living].filter(({ ID }) => !lost.has(ID))
    for (const id of await warnOfLostTasks(context, stack, tasks)) lost.add(id)
    before = living
  }
  await waitUntilStopped(context, {
    filters: stackFilter(stack),
    onWaiting: warn,
    isAwaited: ({ ID }) => isEveryTaskAwaited || !lost.has(ID),
    isQuiet: true,
    continuing,
  })
  await warn([])
}

/** A service, network, secret or config that is to be removed. */
interface RemovableObject {
  readonly kind: string
  readonly id: string
  readonly name: string
}

function dependentsFirst(services: readonly ServiceJson[]): readonly RemovableObject[] {
  const members = services.map(({ ID: id, Spec }) => ({
    id,
    spec: { name: Spec?.Name ?? '', labels: Spec?.Labels ?? {} },
  }))
  return startGroups(members)
    .toReversed()
    .flatMap((group) => group.map(({ id, spec: { name } }) => ({ kind: 'service', id, name })))
}

function named(
  kind: string,
  objects: readonly { readonly ID: string; readonly Spec?: { readonly Name?: string } }[],
): readonly RemovableObject[] {
  return objects
    .map(({ ID: id, Spec: spec }) => ({ kind, id, name: spec?.Name ?? '' }))
    .toSorted((one, other) => compareText(one.name, other.name))
}

/**
 * Removes objects one at a time and prints each name. Returns false if any object could not be
 * removed.
 */
async function removeAll(
  { api, io }: { readonly api: ApiClient; readonly io: CliIo },
  all: readonly RemovableObject[],
): Promise<boolean> {
  let isWhole = true
  for (const { kind, id, name } of all) {
    writeLine(io.stdout, `Removing ${kind} ${name}`)
    try {
      await api.delete(`/${kind}s/${id}`)
    } catch (error) {
      isWhole = false
      writeLine(io.stderr, `Failed to remove ${kind} ${name}: ${messageOf(error)}`)
    }
  }
  return isWhole
}
