// Implements `stack stop`, `stack start` and `stack restart` with ordinary updates of services, which
// leaders of every version accept. core/spec/stopped.ts describes a stopped service.

import { isOneOff } from '../../../core/object/one-off.ts'
import { pullPolicyOf } from '../../../core/object/pull-policy.ts'
import { scheduleLabel } from '../../../core/object/schedule.ts'
import { isJob, type ServiceSpec } from '../../../core/object/service.ts'
import { backupCommandLabel } from '../../../core/object/volume/storage-labels.ts'
import { parseServiceSpec, serviceSpecJson } from '../../../core/spec/service-json.ts'
import { isStopped, stoppedLabel, withoutStop, withStop } from '../../../core/spec/stopped.ts'
import {
  startGroups,
  withDependencies,
  withRestartedDependents,
} from '../../../core/stack/order.ts'
import { formatFilters } from '../api.ts'
import type { ServiceJson, TaskJson } from '../api-json.ts'
import { attempt, type CommandContext, exitError } from '../command.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { retryOnConflict } from '../retry-on-conflict.ts'
import { checkWait, type ServiceChange, waitOnServices } from '../services/progress.ts'
import { hasEnded, waitUntilStopped } from '../tasks/stop-wait.ts'
import { shouldWait } from '../wait-limit.ts'
import { warnOfLostTasks } from './lost-tasks.ts'
import { sourcesByStack, stackFilter } from './stack-list.ts'
import { type Selection, type StackMember, selectMembers } from './stack-members.ts'

/** Stops each service after the services that depend on it have stopped. */
export async function stopStack(context: CommandContext): Promise<undefined> {
  const selection = await selectMembers(context)
  const { stack } = selection
  const query = { filters: formatFilters(stackFilter(stack)) }
  const tasks = await context.api.get<readonly TaskJson[]>('/tasks', { query })
  const active = new Set(tasks.filter((task) => !hasEnded(task)).map(({ ServiceID }) => ServiceID))
  const running = tasks.filter(({ Status }) => Status?.State === 'running')
  // Other services may stop first, so the user can still press Ctrl-C.
  for (const { service, spec } of selection.chosen) {
    if (!isJob(spec.mode) || !running.some(({ ServiceID }) => ServiceID === service.ID)) continue
    const text = `Job ${spec.name} is still running, and this command can leave its work half done.`
    writeWarning(context.io, text)
  }
  for (const group of chosenGroups(selection).toReversed()) {
    for (const member of group) {
      const { service, spec } = member
      const isActive = active.has(service.ID)
      // Any update would run a finished job again.
      const isFinished = isJob(spec.mode) && !isActive && !spec.labels[scheduleLabel]
      if (isFinished || withStop(spec) === spec) continue
      // Only a forced update ends the present run of a scheduled job.
      const isForced = isJob(spec.mode) && isActive
      await update(context, member, {
        verb: 'stop',
        change: (each) => withStop(isForced ? forced(each) : each),
      })
    }
    await waitUntilStopped(context, {
      filters: stackFilter(stack),
      isAwaited: ({ ServiceID }) => group.some(({ service }) => service.ID === ServiceID),
      isQuiet: true,
      continuing: `Stack ${stack} is only partly stopped. Repeat the command to stop the rest.`,
    })
  }
  const chosenIds = new Set(selection.chosen.map(({ service }) => service.ID))
  await warnOfLostTasks(
    context,
    stack,
    tasks.filter(({ ServiceID = '' }) => chosenIds.has(ServiceID)),
  )
  await warnAfterStop(context, selection, active)
  return undefined
}

async function warnAfterStop(
  { api, io }: CommandContext,
  { stack, chosen }: Selection,
  active: ReadonlySet<string | undefined>,
): Promise<void> {
  for (const { spec } of chosen.filter(({ spec }) => spec.labels[backupCommandLabel])) {
    const reason = 'because its backup command needs a running task'
    writeWarning(io, `Service ${spec.name} is not backed up while it is stopped, ${reason}.`)
  }
  const query = { filters: formatFilters(stackFilter(stack)) }
  for (const { ID, Spec } of await api.get<readonly ServiceJson[]>('/services', { query })) {
    if (!isOneOff(Spec?.Labels) || !active.has(ID)) continue
    const remedy = `To end it, run "agent service rm ${Spec?.Name}".`
    writeWarning(io, `The one-off job ${Spec?.Name} keeps running. ${remedy}`)
  }
  if (!(await sourcesByStack(api)).has(stack)) return
  writeWarning(
    io,
    `Stack ${stack} follows a source, and the next commit that changes the stack starts it again. To prevent this, run "agent stack unfollow ${stack}".`,
  )
}

export async function startStack(context: CommandContext): Promise<undefined> {
  const { stack, all, chosen } = await selectMembers(context)
  const changes = await startMembers(context, withDependencies(chosen, all))
  if (changes === undefined) writeLine(context.io.stdout, `Nothing to start in stack: ${stack}`)
  else if (shouldWait(context)) await awaitChanges(context, changes)
  return undefined
}

/**
 * Starts the stopped ones among the services, and returns the changes to wait for, or undefined if
 * none was stopped. The leader holds each task back until its dependencies are ready.
 */
export async function startMembers(
  context: CommandContext,
  members: readonly StackMember[],
): Promise<readonly ServiceChange[] | undefined> {
  const stopped = startGroups(members)
    .flat()
    .filter(({ spec }) => spec.labels[stoppedLabel] !== undefined)
  for (const member of stopped)
    await update(context, member, { verb: 'start', change: withoutStop })
  return stopped.length === 0 ? undefined : changesOf(stopped)
}

/**
 * Replaces the tasks of each service after those of its dependencies are ready. Unlike a stop and a
 * start, this keeps the logs, and leaves nothing stopped if the client is interrupted.
 */
export async function restartStack(context: CommandContext): Promise<undefined> {
  const selection = await selectMembers(context)
  const { stack } = selection
  const started = selection.all.filter(({ spec }) => !isStopped(spec))
  const chosen = withRestartedDependents(selection.chosen, started)
  const stopped = withDependencies(chosen, selection.all).find(
    (member) => isStopped(member.spec) && !chosen.includes(member),
  )?.spec.name
  if (stopped !== undefined) {
    const remedy = `run "agent stack start -p ${stack} ${stopped}" first`
    throw exitError(
      `nothing was restarted, because the dependency ${stopped} is stopped: ${remedy}`,
      1,
    )
  }
  warnOfMovableTags(context, chosen)
  if (context.flags.isSet('node')) {
    const { restartOnNode } = await import('./node-restart.ts')
    return restartOnNode(context, chosenGroups({ ...selection, chosen }))
  }
  await (await import('./outdated-files.ts')).warnOfOutdatedFiles(context, stack, chosen)
  for (const all of chosenGroups({ ...selection, chosen })) {
    const group = all.filter(({ spec }) => !isJob(spec.mode) || isStopped(spec))
    const change = (spec: ServiceSpec): ServiceSpec =>
      withoutStop(isStopped(spec) ? spec : forced(spec))
    for (const member of group) await update(context, member, { verb: 'restart', change })
    await awaitChanges(context, changesOf(group))
  }
  return undefined
}

/** A deployment normally pins each image. A build or a pushed image is in no registry. */
function warnOfMovableTags({ io }: CommandContext, members: readonly StackMember[]): void {
  const names = members.flatMap(({ spec: { name, labels, mode, task } }) => {
    const isFixed = /@|^localhost\//.test(task.container.image) || isJob(mode)
    return isFixed || pullPolicyOf(labels) !== 'always' ? [] : name
  })
  if (names.length === 0) return
  const text = `The restart pulls the images of ${names.join(', ')} again, and their tags may have moved, because they have no digest. To prevent this, set pull_policy to missing.`
  writeWarning(io, text)
}

/** The order also holds between services that depend on each other only through others. */
function chosenGroups({ all, chosen }: Selection): readonly (readonly StackMember[])[] {
  return startGroups(all)
    .map((group) => group.filter((member) => chosen.includes(member)))
    .filter(({ length }) => length > 0)
}

function forced(spec: ServiceSpec): ServiceSpec {
  return { ...spec, task: { ...spec.task, forceUpdate: spec.task.forceUpdate + 1 } }
}

/** A scheduled job has nothing to wait for. */
function changesOf(members: readonly StackMember[]): readonly ServiceChange[] {
  return members
    .filter(({ spec }) => !spec.labels[scheduleLabel])
    .map(({ service, spec }) => ({
      id: service.ID,
      name: spec.name,
      isChanged: true,
      before: service,
    }))
}

async function awaitChanges(
  context: CommandContext,
  changes: readonly ServiceChange[],
): Promise<void> {
  checkWait(await waitOnServices(context, changes, { isQuiet: context.flags.isOn('quiet') }))
  // An update of a service without running tasks completes even if no node can run the new tasks.
  for (const { id, name } of changes) {
    const query = { filters: formatFilters({ service: [id] }) }
    const tasks = await context.api.get<readonly TaskJson[]>('/tasks', { query })
    const statuses = tasks.filter((task) => !hasEnded(task)).map(({ Status }) => Status)
    const cause = statuses.find((status) => status?.Err)?.Err
    if (cause !== undefined && statuses.every((status) => status?.State === 'pending'))
      throw exitError(`${name} does not run: ${cause}`, 1)
  }
}

const progressWords = { stop: 'Stopping', start: 'Starting', restart: 'Restarting' }

/** The leader's warnings are not shown, because the deployment of these settings has shown them. */
async function update(
  { api, io }: CommandContext,
  { service, spec: { name } }: StackMember,
  how: {
    readonly verb: keyof typeof progressWords
    readonly change: (spec: ServiceSpec) => ServiceSpec
  },
): Promise<void> {
  writeLine(io.stdout, `${progressWords[how.verb]} service ${name}`)
  const path = `/services/${service.ID}`
  const send = async (): Promise<void> => {
    const { Spec, Version } = await api.get<ServiceJson>(path)
    await api.post(`${path}/update`, {
      body: serviceSpecJson.format(how.change(parseServiceSpec(Spec))),
      query: { version: String(Version?.Index ?? 0) },
      // Without the second header, the manager takes these updates for a deployment by Docker's CLI.
      headers: { 'X-Skep-Placement': 'checked', 'X-Skep-Planned': '1' },
    })
  }
  await attempt(`failed to ${how.verb} service ${name}`, () => retryOnConflict(send))
}
