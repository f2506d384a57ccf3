// Implements `node ps`, `inspect`, `update`, `promote`, `demote` and `rm`.

import { evenManagersPrefix } from '../../../core/object/node.ts'
import type { PreviewJson } from '../../../core/status/previews.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { NodeJson, NodeSpecJson, TaskJson } from '../api-json.ts'
import {
  type CommandContext,
  exitError,
  forEachName,
  messageOf,
  throwAll,
  unlessFailing,
} from '../command.ts'
import { filtersOf, recordOf } from '../flags/key-value.ts'
import { type WarningsJson, writeLine, writeWarnings } from '../messages.ts'
import { inspectAll } from '../output/inspect.ts'
import { inspectFormat } from '../output/pretty.ts'
import { retryOnConflict } from '../retry-on-conflict.ts'
import { printTasks } from '../tasks/task-list.ts'
import { formatNode } from './node-pretty.ts'
import { nodeReference } from './node-reference.ts'
import { warnOfUnavailablePorts } from './unavailable-ports.ts'

/**
 * Implements `node ps`, which lists the tasks of the named nodes, or of the connected node by
 * default.
 */
export async function listNodeTasks(context: CommandContext): Promise<undefined> {
  const { api, flags } = context
  const errors: string[] = []
  const tasks: TaskJson[] = []
  const nodes: NodeJson[] = []
  for (const name of context.args.length === 0 ? ['self'] : context.args) {
    try {
      const node = await getNode(api, await nodeReference(api, name))
      const filters = { ...filtersOf(flags.all('filter')), node: [node.ID] }
      const query = { filters: formatFilters(filters) }
      tasks.push(...(await api.get<readonly TaskJson[]>('/tasks', { query })))
      nodes.push(node)
    } catch (error) {
      errors.push(messageOf(error))
    }
  }
  if (errors.length === 0 || tasks.length > 0) {
    await printTasks(context, tasks, { isQuietTruncated: true })
  }
  if (!flags.isOn('quiet')) warnOfUnavailablePorts(context.io, nodes)
  throwAll(errors)
  return undefined
}

function getNode(api: ApiClient, name: string): Promise<NodeJson> {
  return api.get<NodeJson>(`/nodes/${encodeURIComponent(name)}`)
}

export async function inspectNodes({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const format = inspectFormat(flags)
  const find = async (name: string) =>
    api.getRaw<NodeJson>(`/nodes/${encodeURIComponent(await nodeReference(api, name))}`)
  if (format !== 'pretty') {
    await inspectAll(io.stdout, { names: args, format, type: 'swarm.Node', find })
    return undefined
  }
  let text = ''
  for (const name of args) text += formatNode((await find(name)).value)
  io.stdout.write(text)
  return undefined
}

export async function updateNode(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const name = context.args[0] ?? ''
  const isWaiting = flags.isOn('wait')
  const isDrain = flags.text('availability').toLowerCase() === 'drain'
  if (isWaiting && !isDrain) {
    throw exitError('--wait requires --availability drain', 1)
  }
  if (!isWaiting && flags.isSet('timeout')) throw exitError('--timeout requires --wait', 1)
  const risks = isDrain ? await announceRisks(context, name) : []
  const warnings = await changeNode(context, name, (node) => changedSpec(context, node.Spec ?? {}))
  writeWarnings(io, { Warnings: (warnings ?? []).filter((each) => !risks.includes(each)) })
  if (isWaiting) {
    const { ID } = await getNode(api, name)
    await (await import('./drain-wait.ts')).waitUntilDrained(context, ID)
  }
  writeLine(io.stdout, name)
  return undefined
}

export async function readmitNode({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [id = ''] = args
  const body = { Labels: recordOf(flags.all('label')) }
  const path = `/skep/nodes/${encodeURIComponent(id)}/readmit`
  writeWarnings(io, await api.post<WarningsJson | undefined>(path, { body }))
  writeLine(io.stdout, id)
  return undefined
}

/** The time that a user has to read the risks of a drain, and to cancel it. */
const drainDelayMs = 10_000

/**
 * Shows on a terminal which services a drain would leave stopped, and returns these warnings. The
 * command pauses instead of asking, because Docker's command never waits for an answer.
 */
async function announceRisks(
  { api, io }: CommandContext,
  name: string,
): Promise<readonly string[]> {
  if (!io.stdin.isTty || !io.stderr.isTty) return []
  const path = `/skep/nodes/${encodeURIComponent(name)}/drain`
  const { Risks = [] } = (await unlessFailing(api.get<PreviewJson>(path))) ?? {}
  if (Risks.length === 0) return []
  writeWarnings(io, { Warnings: Risks })
  writeLine(
    io.stderr,
    `The drain begins in ${drainDelayMs / 1000} seconds. To cancel it, press Ctrl-C.`,
  )
  await io.sleep(drainDelayMs)
  return Risks
}

function changedSpec({ flags }: CommandContext, spec: NodeSpecJson): NodeSpecJson {
  const labels: Record<string, string> = {
    ...spec.Labels,
    ...recordOf(flags.all('label-add')),
  }
  for (const key of flags.all('label-rm')) {
    if (!Object.hasOwn(labels, key)) {
      throw exitError(`key ${key} doesn't exist in node's labels`, 1)
    }
    delete labels[key]
  }
  return {
    ...spec,
    Labels: labels,
    ...(flags.isSet('role') ? { Role: flags.text('role') } : {}),
    ...(flags.isSet('availability') ? { Availability: flags.text('availability') } : {}),
  }
}

/**
 * Updates a node to the spec that `change` returns, and returns the warnings. If `change` returns
 * undefined, nothing is sent and the result is undefined.
 */
function changeNode(
  { api }: CommandContext,
  name: string,
  change: (node: NodeJson) => NodeSpecJson | undefined,
): Promise<readonly string[] | undefined> {
  return retryOnConflict(async () => {
    const node = await getNode(api, name)
    const spec = change(node)
    if (spec === undefined) return undefined
    const path = `/nodes/${encodeURIComponent(node.ID)}/update`
    const answer = await api.post<WarningsJson | undefined>(path, {
      query: { version: String(node.Version?.Index ?? 0) },
      body: spec,
    })
    return answer?.Warnings ?? []
  })
}

export function promoteNodes(context: CommandContext): Promise<undefined> {
  return setRoles(context, 'manager', (name) => `Node ${name} promoted to a manager in the swarm.`)
}

export async function demoteNodes(context: CommandContext): Promise<undefined> {
  const args = await planDemotions(context)
  return setRoles({ ...context, args }, 'worker', (name) => `Manager ${name} demoted in the swarm.`)
}

/**
 * Puts unreachable nodes first, because the quorum may need the others until then. The connected node comes
 * last, because it cannot demote others after its own demotion. Throws if the last demotion would be
 * refused, which would leave a single manager that the user has not chosen.
 */
async function planDemotions({ api, args }: CommandContext): Promise<readonly string[]> {
  if (args.length < 2) return args
  const ownId = await nodeReference(api, 'self')
  const nodes = await Promise.all(args.map((name) => unlessFailing(getNode(api, name))))
  const query = { filters: formatFilters({ role: ['manager'] }) }
  const managers = await api.get<readonly NodeJson[]>('/nodes', { query })
  if (managers.length > 1 && managers.every(({ ID }) => nodes.some((node) => node?.ID === ID))) {
    const text = `cannot demote all ${managers.length} managers, because the cluster needs one: leave one out, or promote another node first`
    throw exitError(text, 1)
  }
  const turnOf = (name: string): number => {
    const node = nodes[args.indexOf(name)]
    if (node?.ID === ownId) return 2
    return node === undefined || node.ManagerStatus?.Reachability === 'reachable' ? 1 : 0
  }
  return args.toSorted((a, b) => turnOf(a) - turnOf(b))
}

/** Changes the roles in order. Only the final number of managers deserves a warning. */
async function setRoles(
  context: CommandContext,
  role: 'manager' | 'worker',
  describe: (name: string) => string,
): Promise<undefined> {
  const { io } = context
  const isAboutCount = (warning: string): boolean => warning.startsWith(evenManagersPrefix)
  let ofCount: readonly string[] = []
  try {
    for (const name of context.args) {
      const warnings = await changeNode(context, name, (node) =>
        node.Spec?.Role === role ? undefined : { ...node.Spec, Role: role },
      )
      if (warnings === undefined) {
        writeLine(io.stdout, `Node ${name} is already a ${role}.`)
        continue
      }
      ofCount = warnings.filter(isAboutCount)
      writeWarnings(io, { Warnings: warnings.filter((each) => !isAboutCount(each)) })
      writeLine(io.stdout, describe(name))
    }
  } finally {
    writeWarnings(io, { Warnings: ofCount })
  }
  return undefined
}

export async function removeNodes({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const query = { force: flags.isOn('force') ? '1' : undefined }
  await forEachName(args, async (name) => {
    const path = `/nodes/${encodeURIComponent(name)}`
    writeWarnings(io, await api.delete<WarningsJson | undefined>(path, { query }))
    writeLine(io.stdout, name)
  })
  return undefined
}
