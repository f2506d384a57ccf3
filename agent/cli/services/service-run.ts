// Implements `service run`, and the part of `stack run` that follows the reading of the files. The
// command copies a service into a one-off job (core/spec/one-off.ts), shows the job's output, and exits
// with the status of its program. The job continues if this client loses its connection.

import { Writable } from 'node:stream'
import { defined } from '../../../core/base/defined.ts'
import { type CodedError, hasCode } from '../../../core/base/error.ts'
import { splitWords } from '../../../core/base/words.ts'
import { isOnEachNode } from '../../../core/object/node-scope.ts'
import { oneOffLabel } from '../../../core/object/one-off.ts'
import type { ContainerSpec, ServiceSpec } from '../../../core/object/service.ts'
import { isDataMount } from '../../../core/object/volume/task-storage.ts'
import { staysWithData } from '../../../core/object/volume/volume.ts'
import { type OneOffOptions, oneOffSpec } from '../../../core/spec/one-off.ts'
import { parseServiceSpec, serviceSpecJson } from '../../../core/spec/service-json.ts'
import { withoutStop } from '../../../core/spec/stopped.ts'
import { systemClock } from '../../base/clock.ts'
import { type ApiClient, formatFilters, isForbidden } from '../api.ts'
import type { NodeJson, ServiceJson, TaskJson } from '../api-json.ts'
import { type CommandContext, exitError, messageOf, unlessFailing } from '../command.ts'
import { streamOptions } from '../containers/conversation.ts'
import { given } from '../flags/flags.ts'
import { parseBool } from '../flags/number.ts'
import { withDefaultTag } from '../images/image-names.ts'
import { registryAuth } from '../images/registry-auth.ts'
import { interruptible } from '../interruptible.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { checkConnected } from '../tasks/one-node.ts'
import { slotTasks } from '../tasks/slot-tasks.ts'
import { hasEnded, waitUntilStopped } from '../tasks/stop-wait.ts'
import { allowedNodes } from './allowed-nodes.ts'
import { followRun, type RunEnding, type RunStreams } from './run-output.ts'
import { checkSecondServer } from './second-server.ts'
import { getService } from './service.ts'
import { envOf } from './service-spec.ts'

/** The service whose settings a run copies. */
export interface RunSource extends Pick<OneOffOptions, 'serviceId' | 'hasDependencies'> {
  readonly spec: ServiceSpec
  /** Returns the version of one node, which a pilot may hold. */
  readonly specOn?: (nodeId: string) => Promise<ServiceSpec>
}

/** As in `docker run`, this status means that the command itself has not run to its end. */
const exitCodeOfFailure = 125

export function runService(context: CommandContext): Promise<number> {
  return runOneOff(context, { isTerminalDefault: false }, async () => {
    const { ID, Spec } = await getService(context.api, context.args[0] ?? '')
    const specOn = async (node: string): Promise<ServiceSpec> => {
      const version = await context.api.get<ServiceJson>(`/services/${ID}`, { query: { node } })
      return withoutStop(parseServiceSpec(version.Spec))
    }
    return {
      spec: withoutStop(parseServiceSpec(Spec)),
      specOn,
      serviceId: ID,
      hasDependencies: false,
    }
  })
}

/** Runs the command that follows the first argument, with the service that `findSource` returns. */
export async function runOneOff(
  context: CommandContext,
  { isTerminalDefault }: { readonly isTerminalDefault: boolean },
  findSource: () => Promise<RunSource>,
): Promise<number> {
  const { api, flags, io } = context
  const streams = await chooseStreams(context, isTerminalDefault)
  const input = watchInput(context)
  try {
    const source = await findSource()
    const replica = await findReplica(context, source)
    const own =
      replica.slot === 0 && replica.nodeId ? await source.specOn?.(replica.nodeId) : undefined
    const spec = oneOffSpec(own ?? source.spec, {
      ...source,
      ...replica,
      suffix: Buffer.from(systemClock.randomBytes(3)).toString('hex'),
      container: containerChanges(context, streams),
    })
    await checkSecondServer(context, source, spec)
    const finished = await finishedRuns(api, source.spec.name)
    if (input.hasData()) throw pipeRefusal()
    const exitCode = await runJob(context, spec, streams)
    if (input.hasData()) writeWarning(io, `The command did not receive its input. ${pipeAdvice}.`)
    // By now, the client of a job that finished a moment before this one began has read its result.
    for (const id of parseBool(flags.text('rm')) ? finished : []) await removeJob(api, id)
    return exitCode
  } finally {
    input.stop()
  }
}

async function runJob(
  context: CommandContext,
  spec: ServiceSpec,
  streams: RunStreams,
): Promise<number> {
  const { api, flags, io } = context
  const { name, task } = spec
  const auth = flags.isOn('with-registry-auth') ? await registryAuth(io, task.container.image) : ''
  const outlook = `The job ${name} continues. "agent service logs --raw ${name}" shows its output, and "agent service rm ${name}" ends it.`
  let id = ''
  const ending = await interruptible(io, async (signal): Promise<RunEnding> => {
    const created = await createService(api, { spec, auth }).catch((error: unknown) => {
      throw exitError(`${name} cannot start: ${messageOf(error)}`, exitCodeOfFailure)
    })
    id = created.ID
    // The other warnings describe the service, or the intended second writer.
    for (const text of created.ImageWarnings ?? []) writeWarning(io, text)
    if (flags.isOn('detach')) return { type: 'detached' }
    return followRun(context, { id, streams, signal }).catch((error: unknown) => {
      if (hasCode(error, 'not-found')) return { type: 'failed', reason: 'the job was removed' }
      throw exitError(`${messageOf(error)}\n${outlook}`, exitCodeOfFailure)
    })
  })
  if (ending.type === 'detached') {
    if (flags.isOn('detach')) writeLine(io.stdout, name)
    else writeLine(io.stderr, `\n${outlook}`)
    return 0
  }
  const isKept = !parseBool(flags.text('rm')) && ending.type !== 'interrupted'
  if (isKept) writeLine(io.stderr, `The job ${name} is kept until the next run.`)
  else await removeJob(api, id)
  if (ending.type === 'exited') return ending.exitCode
  if (ending.type === 'failed') throw exitError(`${name}: ${ending.reason}`, exitCodeOfFailure)
  writeLine(io.stderr, `Stopping ${name}`)
  await waitUntilStopped(context, {
    filters: { label: [`${oneOffLabel}=${spec.labels[oneOffLabel]}`] },
    isAwaited: ({ ServiceID }) => ServiceID === id,
    isQuiet: true,
    continuing: `${name} stops in the background.`,
  })
  return 130
}

/** Creates a service without making the manager take the request for a deployment by Docker's CLI. */
export function createService(
  api: ApiClient,
  { spec, auth }: { readonly spec: ServiceSpec; readonly auth: string },
): Promise<ServiceJson & { readonly ImageWarnings?: readonly string[] }> {
  const headers = { 'X-Skep-Planned': '1', ...(auth !== '' && { 'X-Registry-Auth': auth }) }
  return api.post('/services/create', { body: serviceSpecJson.format(spec), headers })
}

/** A job that cannot be removed now is removed by the next run, and must not hide the exit status. */
async function removeJob(api: ApiClient, id: string): Promise<void> {
  await unlessFailing(api.delete(`/services/${id}`))
}

/** Returns the IDs of the service's one-off jobs that have ended. */
async function finishedRuns(api: ApiClient, name: string): Promise<readonly string[]> {
  const query = { filters: formatFilters({ label: [`${oneOffLabel}=${name}`] }) }
  const jobs = await api.get<readonly ServiceJson[]>('/services', { query })
  const tasks = jobs.length === 0 ? [] : await api.get<readonly TaskJson[]>('/tasks', { query })
  const byJob = Map.groupBy(tasks, ({ ServiceID }) => ServiceID)
  return jobs.map(({ ID }) => ID).filter((id) => byJob.get(id)?.every(hasEnded))
}

/** Chooses the replica whose node and volumes the job uses: that of --slot, or else the first one. */
async function findReplica(
  { api, flags }: CommandContext,
  { spec, serviceId }: RunSource,
): Promise<Pick<OneOffOptions, 'slot' | 'nodeId'>> {
  if (isOnEachNode(spec.labels))
    return { slot: 0, nodeId: await chooseNode(api, spec, flags.text('slot')) }
  const asked = flags.isSet('slot') ? `.${flags.text('slot')}` : ''
  const all = serviceId === '' ? [] : await slotTasks(api, `${serviceId}${asked}`)
  if (all.length === 0 && asked !== '') {
    const remedy = `"agent service ps ${spec.name}" lists its tasks`
    throw exitError(`service ${spec.name} has no task in slot ${flags.text('slot')}; ${remedy}`, 1)
  }
  const isGlobal = spec.mode.type === 'global' || spec.mode.type === 'global-job'
  // The API and templates number the slots of a job from 0.
  const [slot = Number(spec.mode.type === 'replicated')] = all
    .map(({ Slot = 0 }) => Slot)
    .toSorted((a, b) => a - b)
  const placed = all.filter(({ Slot = 0, NodeID }) => Slot === slot && NodeID)
  // The scheduler knows where tracked data is, even if the data has moved since the last task ended.
  const isTracked = !isGlobal && staysWithData({ spec: spec.task, serviceLabels: spec.labels })
  const hasData = spec.task.container.mounts?.some(isDataMount) === true
  const task =
    placed.find(({ Status }) => Status?.State === 'running') ??
    placed.find((each) => !hasEnded(each) || (!isTracked && (hasData || asked !== '')))
  return { slot, ...defined({ nodeId: task?.NodeID }) }
}

/** Each node of such a stack has its own data, so the command never picks one of several nodes. */
async function chooseNode(
  api: ApiClient,
  { name, task }: ServiceSpec,
  asked: string,
): Promise<string> {
  const allowed = new Set(await allowedNodes(api, task.placement?.constraints ?? []))
  const all = await api.get<readonly NodeJson[]>('/nodes')
  const named = all.filter(
    ({ Spec, Description }) => asked !== '' && [Spec?.Name, Description?.Hostname].includes(asked),
  )
  const meant = named.length > 0 ? named : all.filter(({ ID }) => ID.startsWith(asked))
  const found = meant.filter(({ ID }) => allowed.has(ID))
  if (found[0] !== undefined && found.length === 1) {
    checkConnected(found[0])
    return found[0].ID
  }
  if (asked !== '' && found.length === 0)
    throw exitError(
      `service ${name} does not run on node ${JSON.stringify(asked)}: see "agent service ps ${name}"`,
      1,
    )
  const matching = asked === '' ? '' : ` that match ${JSON.stringify(asked)}`
  throw exitError(
    `service ${name} runs separately on ${found.length} nodes${matching}: choose one of its nodes with --slot NODE, by a name or an ID from "agent node ls"`,
    1,
  )
}

function containerChanges(
  { args, flags, io }: CommandContext,
  { isTerminal, isInput }: RunStreams,
): Partial<ContainerSpec> {
  // A single empty word clears the entrypoint of the image.
  const entrypointOf = (text: string): readonly string[] => (text === '' ? [''] : splitWords(text))
  return defined({
    image: given(flags, 'image', withDefaultTag),
    command: given(flags, 'entrypoint', entrypointOf),
    args: args.length > 1 ? args.slice(1) : undefined,
    env: envOf(flags, 'env', io.env),
    user: given(flags, 'user', String),
    dir: given(flags, 'workdir', String),
    tty: isTerminal,
    openStdin: isInput,
  })
}

const pipeAdvice =
  'To pipe data into a running task, use "agent exec -i SERVICE COMMAND". To run the command without input, add "< /dev/null"'

function pipeRefusal(): CodedError {
  return exitError(
    `a one-off command can read its input only from a terminal (-it). ${pipeAdvice}`,
    1,
  )
}

async function chooseStreams(
  context: CommandContext,
  isTerminalDefault: boolean,
): Promise<RunStreams> {
  const { flags, io } = context
  const isAttended = isTerminalDefault && io.stdin.isTty && io.stdout.isTty && !flags.isOn('detach')
  const isTerminal = !flags.isOn('no-tty') && (flags.isSet('tty') ? flags.isOn('tty') : isAttended)
  if (flags.isOn('interactive') && !isTerminal) throw pipeRefusal()
  const isInput = flags.isSet('interactive') ? flags.isOn('interactive') : isTerminal && isAttended
  if (!isInput || flags.isOn('detach')) return { isTerminal, isInput, detachKeys: [] }
  const streams = streamOptions(context, { isTerminal, isInput })
  if (await mayAttach(context.api)) return streams
  if (!flags.isOn('interactive')) return { isTerminal: false, isInput: false, detachKeys: [] }
  throw exitError('only an administrator can send input to a task: omit --interactive', 1)
}

/** The routes for containers are forbidden to every role but that of an administrator. */
function mayAttach(api: ApiClient): Promise<boolean> {
  return api.get('/containers/json', { query: { limit: '1' } }).then(
    () => true,
    (error: unknown) => !isForbidden(error),
  )
}

/** Notices input from a pipe or a file, which the user expects to reach the command. */
function watchInput({ flags, io }: CommandContext): {
  readonly hasData: () => boolean
  readonly stop: () => void
} {
  let hasData = false
  const isIgnored =
    io.stdin.isTty || flags.isSet('interactive') || flags.all('compose-file').includes('-')
  // The write is never completed, so that no more input is read.
  const write = (bytes: Uint8Array, _: unknown, next: () => void): void => {
    if (bytes.length === 0) next()
    else hasData = true
  }
  const stop = isIgnored ? () => undefined : io.stdin.pipe(new Writable({ write }))
  return { hasData: () => hasData, stop }
}
