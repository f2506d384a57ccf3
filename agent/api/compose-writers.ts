// Keeps a stack from writing to the data of a project that still runs under Docker Compose. The
// cluster state does not contain Compose's containers, so the nodes are asked directly.

import { CodedError } from '../../core/base/error.ts'
import { list, record, text, texts } from '../../core/base/loose-json.ts'
import { shellWord } from '../../core/base/shell-word.ts'
import { composeProjectLabel } from '../../core/object/container-labels.ts'
import { namespaceLabel } from '../../core/object/name-scope.ts'
import { type Node, nodeName } from '../../core/object/node.ts'
import type { Mount, ServiceSpec } from '../../core/object/service.ts'
import {
  cleanPath,
  isDataMount,
  isSystemPath,
  isWithin,
} from '../../core/object/volume/task-storage.ts'
import { describeVolume, sharedVolumesLabel } from '../../core/object/volume/volume.ts'
import { isAvailable } from '../../core/schedule/filters.ts'
import { isAllowedOn, trialTask } from '../../core/schedule/placement-check.ts'
import { mayHaveVolumes } from '../../core/schedule/volumes.ts'
import type { View } from '../../core/store/view.ts'
import { maySeeStorage } from './access/stack-view.ts'
import { type ClusterRequestContext, isRestricted, stackOf } from './cluster-context.ts'
import { mapPaced } from './http/paced.ts'
import { answerMsMax, isValid, nodesMax } from './skep/placement.ts'

/** Unlike the project's label, this label is neither on tasks nor on images that Compose has built. */
const directoryLabel = `${composeProjectLabel}.working_dir`

interface SpecChange {
  readonly spec: ServiceSpec
  readonly before?: ServiceSpec | undefined
}

interface ServiceWrite {
  readonly spec: ServiceSpec
  readonly mount: Mount
  /** The name of a volume, or a clean host path. */
  readonly source: string
}

interface ComposeWrite {
  readonly project: string
  readonly directory: string
  readonly source: string
}

/**
 * Throws `failed-precondition` if a stack's service would begin to write to a volume or a project
 * directory that a running Compose container writes to. A node that does not respond is skipped.
 */
export async function checkComposeWriters(
  call: ClusterRequestContext,
  changes: readonly SpecChange[],
): Promise<void> {
  const checked = (
    await mapPaced(call, changes, (each) => (isChecked(call, each.spec) ? [each] : []))
  ).flat()
  if (checked.length === 0) return
  const { backend } = call.api
  const [view, stack, ownId] = [await backend.read(), stackOf(call), backend.state().nodeId]
  const isVisible = ({ source }: ServiceWrite): boolean =>
    stack === undefined || maySeeStorage(view, stack, source)
  const nodes = view
    .all('node')
    .filter(isAvailable)
    .sort((a, b) => Number(b.id === ownId) - Number(a.id === ownId))
  const found = await mapPaced(call, nodes, (node) => ({
    node,
    writes: checked.flatMap((change) => newWritesOn(view, node, change)).filter(isVisible),
  }))
  const questions = found.filter(({ writes }) => writes.length > 0).slice(0, nodesMax)
  await Promise.all(
    questions.map(async ({ node, writes }) => {
      for (const other of await listComposeWrites(call, node)) {
        const write = writes.find((each) => isConflict(each, other))
        if (write !== undefined) throw refusal(call, write, { node, project: other.project })
      }
    }),
  )
}

/** Returns the command that removes a project's containers and networks, but not its volumes. */
export function composeDownCommand(project: string): string {
  return `docker compose -p ${shellWord(project)} down`
}

function isChecked(call: ClusterRequestContext, spec: ServiceSpec): boolean {
  const stack = spec.labels[namespaceLabel]
  if (!stack || stack !== (stackOf(call) ?? stack)) return false
  const { mounts = [] } = spec.task.container
  return spec.labels[sharedVolumesLabel] !== 'true' && mounts.some(isDataMount) && isValid(spec)
}

function newWritesOn(view: View, node: Node, { spec, before }: SpecChange): ServiceWrite[] {
  const old = new Set(before && writesOn(view, node, before).map(({ source }) => source))
  return writesOn(view, node, spec).filter(({ source }) => !old.has(source))
}

function writesOn(view: View, node: Node, spec: ServiceSpec): readonly ServiceWrite[] {
  if (spec.mode.type === 'replicated' && spec.mode.replicas === 0) return []
  const task = trialTask(spec)
  if (!isAllowedOn(node, task) || !mayHaveVolumes(view, node, task)) return []
  return (spec.task.container.mounts ?? []).filter(isDataMount).map((mount) => {
    const { type, source = '' } = mount
    return { spec, mount, source: type === 'bind' ? cleanPath(source) : source }
  })
}

/**
 * A project with the stack's name is the same application, so all common data is a conflict. Another
 * project may share an external volume, or a path outside its own directory, such as /srv/media.
 */
function isConflict({ spec, mount, source }: ServiceWrite, other: ComposeWrite): boolean {
  if (other.project === spec.labels[namespaceLabel]) {
    return isWithin(source, other.source) || isWithin(other.source, source)
  }
  if (source !== other.source) return false
  if (mount.type === 'bind') return isWithin(source, other.directory)
  const isExternal = mount.volume?.labels?.[namespaceLabel] === undefined
  return !isExternal || source.startsWith(`${other.project}_`)
}

async function listComposeWrites(
  { api: { backend, engine, remote }, signal }: ClusterRequestContext,
  { id }: Node,
): Promise<readonly ComposeWrite[]> {
  try {
    const asked = id === backend.state().nodeId ? engine : remote.agentOf(id)
    const filters = JSON.stringify({ label: [directoryLabel] })
    const request = { path: '/containers/json', filters, timeoutMs: answerMsMax }
    return list((await asked.json({ signal }, request)).json).flatMap(parseWrites)
  } catch (error) {
    signal.throwIfAborted()
    if (error instanceof CodedError) return []
    throw error
  }
}

function parseWrites(container: unknown): readonly ComposeWrite[] {
  const { Labels, Mounts } = record(container)
  const labels = texts(Labels)
  if (labels['com.docker.swarm.task.id'] !== undefined) return []
  const { [composeProjectLabel]: project = '', [directoryLabel]: directory = '' } = labels
  return list(Mounts).flatMap((mount) => {
    const { Type, Name, Source, RW } = record(mount)
    const source = Type === 'bind' ? cleanPath(text(Source)) : text(Name)
    const isData = RW === true && source !== '' && !isSystemPath(source)
    return isData ? { project, directory, source } : []
  })
}

function refusal(
  call: ClusterRequestContext,
  { spec, source }: ServiceWrite,
  { node, project }: { readonly node: Node; readonly project: string },
): CodedError {
  const [writer, remedy] = isRestricted(call)
    ? ['a Compose project', 'ask an administrator to stop that project']
    : [`the Compose project ${project}`, `run "${composeDownCommand(project)}" on that node`]
  return new CodedError(
    'failed-precondition',
    `${writer} is still writing to ${describeVolume(source)} on ${nodeName(node)}, and service ${spec.name} could corrupt the data as a second writer; ${remedy}, or set the service label ${sharedVolumesLabel}=true if both may write at the same time`,
  )
}
