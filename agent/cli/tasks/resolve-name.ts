// Resolves the name of a service, a task or a container for every command that takes one. This file
// collects what the name could mean, and core/object/name-meaning.ts decides. It uses only Docker's
// routes, so it also works with older agents, and an access key finds only what its role may see.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { containerNameLabel } from '../../../core/object/container-labels.ts'
import type { Labels } from '../../../core/object/meta.ts'
import {
  ambiguityError,
  chooseMeaning,
  isReplicaSlot,
  type Match,
  type Meaning,
  matchId,
  splitSlot,
} from '../../../core/object/name-meaning.ts'
import type { ApiClient } from '../api.ts'
import type { ServiceJson, TaskJson } from '../api-json.ts'
import { type CommandContext, unlessFailing } from '../command.ts'
import { truncateId } from '../output/table.ts'
import { type NameUse, type ProjectNames, readProjectNames } from '../stacks/project-names.ts'
import { type OwnTask, ownTasks, serviceNameLabel } from './own-tasks.ts'
import { slotTasks } from './slot-tasks.ts'

export type Target =
  | { readonly type: 'service'; readonly service: ServiceJson; readonly name: string }
  /** The tasks are ordered from the newest to the oldest. */
  | {
      readonly type: 'slot'
      readonly service: ServiceJson
      readonly tasks: readonly TaskJson[]
      readonly name: string
    }
  | { readonly type: 'task'; readonly task: TaskJson }
  /** The tasks of a worker, one for each slot. */
  | { readonly type: 'own'; readonly tasks: readonly OwnTask[] }
  | { readonly type: 'container'; readonly id: string; readonly labels: Labels }

export interface Question extends NameUse {
  /**
   * The kind that a command such as `container rm` or `service logs` asks for. It settles the choice
   * between a standalone container and a service of the same name.
   */
  readonly kind?: 'container' | 'service'
}

interface Candidate extends Meaning {
  /** A service of the project has no target if this node cannot find it. */
  readonly target?: Target
  /** The service behind a name that could be mistaken for a short name of the project. */
  readonly owner?: string | undefined
}

/** A name of the form SERVICE.SLOT, or the full or shortened ID of a task. */
const taskForm = /^[^.]+\..|^(?=.*[g-z])(?:[0-9a-z]{12}|[0-9a-z]{25})$/
/** An engine that hangs must not keep a command from a service that has already been found. */
const rivalMsMax = 5_000

/**
 * Returns what the name stands for, or undefined if nothing has that name. Throws `conflict` if the
 * name is ambiguous, and `unavailable` if only a manager could find it.
 */
export async function resolveName(
  context: CommandContext,
  name: string,
  question: Question,
): Promise<Target | undefined> {
  const { api } = context
  const first = question.kind === 'container' ? await findContainers(api, name) : undefined
  // Commands on this node's containers do not wait for a cluster that may have no leader.
  const [known] = first?.found ?? []
  if (first && (known ? known.match !== 'container-name' : !taskForm.test(name)))
    return known?.target
  const project = await readProjectNames(context)
  const cluster = await findInCluster(api, name, project)
  const has = (...matches: readonly Match[]): boolean =>
    cluster.found.some(({ match }) => matches.includes(match))
  const isNamed = has('id', 'name', 'short-name')
  const containers =
    has('id') || (isNamed && question.kind === 'service')
      ? { found: [] }
      : (first ?? (await findContainers(api, name, isNamed)))
  // The agent refuses a `container_name` that is ambiguous, or whose node is down.
  if (!isNamed && hasCode(containers.failure, 'conflict')) throw containers.failure
  if (!isNamed && !has('id-prefix') && containers.failure) throw containers.failure
  const found = [...cluster.found, ...containers.found]
  const meant = chooseMeaning(name, [...absentService(name, found, project), ...found])
  if (meant === undefined && cluster.failure) throw cluster.failure
  if (known !== undefined && meant?.target?.type === 'service') {
    // A command such as `container rm` takes no service, so it must not act on one unexpectedly.
    if (known.owner === meant.target.service.Spec?.Name) return known.target
    throw ambiguityError(name, [{ ...meant, reference: `${meant.target.name}.SLOT` }, known])
  }
  if (meant?.match === 'short-name') await project?.checkOrigin(meant.reference, question)
  return meant?.target
}

/**
 * Works like `resolveName` for the arguments of a command that takes only services, as NAME, NAME.SLOT
 * or NAME=REPLICAS. It replaces short names, and leaves the other names and IDs to the agent.
 */
export async function resolveServiceNames(
  context: CommandContext,
  args: readonly string[],
  use: NameUse,
): Promise<readonly string[]> {
  const project = args.length === 0 ? undefined : await readProjectNames(context)
  if (project === undefined) return args
  const resolved = args.map((arg) => {
    const name = arg.replace(/=.*/s, '')
    if (project.expand(name) === undefined) return arg
    const meant = chooseMeaning(name, serviceMeanings(name, project.services ?? [], project))
    return meant?.match === 'short-name' ? `${meant.name}${arg.slice(name.length)}` : arg
  })
  const example = resolved.find((arg, at) => arg !== args[at])
  if (example !== undefined) await project.checkOrigin(example, use)
  return resolved
}

interface ServiceMeaning extends Meaning {
  readonly service: ServiceJson
  /** SERVICE or SERVICE.SLOT, as the agent knows it. */
  readonly name: string
}

function serviceMeanings(
  name: string,
  services: readonly ServiceJson[],
  project: ProjectNames | undefined,
): readonly ServiceMeaning[] {
  const word = splitSlot(name).service
  const full = project?.expand(name)
  return services.flatMap((service): readonly ServiceMeaning[] => {
    const own = service.Spec?.Name
    const title = `service ${own}`
    if (full !== undefined && own === splitSlot(full).service)
      return [{ match: 'short-name', title, reference: full, service, name: full }]
    const match = own === word ? 'name' : matchId(word, service.ID)
    const reference = `${truncateId(service.ID)}${name.slice(word.length)}`
    return match === undefined ? [] : [{ match, title, reference, service, name }]
  })
}

interface Lookup {
  readonly found: readonly Candidate[]
  /** The error of the lookup, which matters only if the name means nothing else. */
  readonly failure?: CodedError
}

async function findInCluster(
  api: ApiClient,
  name: string,
  project: ProjectNames | undefined,
): Promise<Lookup> {
  const found: Candidate[] = []
  let failure: CodedError | undefined
  const get = async <T>(kind: string, reference: string): Promise<readonly T[]> => {
    try {
      return [await api.get<T>(`/${kind}/${encodeURIComponent(reference)}`)]
    } catch (error) {
      // Several IDs can begin with a word that is the name of something else.
      if (hasCode(error, 'bad-request')) failure ??= error
      else if (!hasCode(error, 'not-found')) throw error
      return []
    }
  }
  try {
    const services =
      project?.services ?? (await get<ServiceJson>('services', splitSlot(name).service))
    for (const meaning of serviceMeanings(name, services, project)) {
      const target = await serviceTarget(api, meaning)
      if (target !== undefined) found.push({ ...meaning, target })
    }
    for (const task of await get<TaskJson>('tasks', name)) {
      const match = matchId(name, task.ID) ?? 'id'
      found.push({ match, title: 'a task', reference: task.ID, target: { type: 'task', task } })
    }
    return failure === undefined ? { found } : { found, failure }
  } catch (error) {
    if (!hasCode(error, 'unavailable')) throw error
    return { found: (await unlessFailing(findOnWorker(api, name))) ?? [], failure: error }
  }
}

async function serviceTarget(
  api: ApiClient,
  { service, name }: ServiceMeaning,
): Promise<Target | undefined> {
  const { slot } = splitSlot(name)
  if (slot === undefined) return { type: 'service', service, name }
  const tasks = await slotTasks(api, `${service.ID}.${slot}`)
  return tasks.length > 0 || isReplicaSlot(slot)
    ? { type: 'slot', service, tasks, name }
    : undefined
}

async function findOnWorker(api: ApiClient, name: string): Promise<readonly Candidate[]> {
  const { match, tasks } = await ownTasks(api, name)
  return tasks.slice(0, 1).map(({ id, slotName }) => ({
    match,
    title: `task ${slotName}`,
    reference: id,
    // Only a name with an underscore can belong to a stack.
    owner: match === 'name' && name.includes('_') ? splitSlot(slotName).service : undefined,
    target: { type: 'own', tasks },
  }))
}

interface ContainerJson {
  readonly Id: string
  readonly Name?: string
  readonly Config?: { readonly Labels?: Labels | null }
}

async function findContainers(api: ApiClient, name: string, isRival = false): Promise<Lookup> {
  try {
    const {
      Id: id,
      Name,
      Config,
    } = await api.get<ContainerJson>(
      `/containers/${encodeURIComponent(name)}/json`,
      isRival ? { signal: AbortSignal.timeout(rivalMsMax) } : {},
    )
    const labels = Config?.Labels ?? {}
    const own = Name?.slice(1) ?? name
    const isLabelled = labels[containerNameLabel] === name
    const match = own === name ? 'name' : isLabelled ? 'container-name' : matchId(name, id)
    const candidate: Candidate = {
      // The engine also accepts a name with a leading slash.
      match: match ?? 'name',
      title: `container ${own}`,
      reference: truncateId(id),
      owner: match === 'container-name' ? labels[serviceNameLabel] : undefined,
      target: { type: 'container', id, labels },
    }
    return { found: [candidate] }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    // A key may lack the right to see containers, and a node may have no engine.
    const isAbsent = hasCode(error, 'not-found', 'bad-request', 'not-supported')
    return isAbsent ? { found: [] } : { found: [], failure: error }
  }
}

/**
 * A service of the project keeps its short name from other stacks even if it is not deployed, or if
 * this node is a worker. It gets the match of its rival, so that the name is refused as ambiguous.
 */
function absentService(
  name: string,
  found: readonly Candidate[],
  project: ProjectNames | undefined,
): readonly Candidate[] {
  const reference = project?.declared(name)
  if (reference === undefined) return []
  const own = splitSlot(reference).service
  return found
    .filter(({ owner }) => owner !== undefined && owner !== own)
    .map(({ match }) => ({ match, title: 'the service of this project', reference }))
}
