// Keeps a stack from writing to the data of a project that still runs under Docker Compose. The
// cluster state does not contain Compose's containers, so the nodes are asked directly.

import { CodedError } from '../../core/base/error.ts'
import { list, record, text, texts } from '../../core/base/loose-json.ts'
import { shellWord } from '../../core/base/shell-word.ts'
import { composeProjectLabel, composeServiceLabel } from '../../core/object/container-labels.ts'
import { namespaceLabel } from '../../core/object/name-scope.ts'
import { type Node, nodeName } from '../../core/object/node.ts'
import type { Mount, ServiceSpec } from '../../core/object/service.ts'
import { cleanPath, isSystemPath, isWithin } from '../../core/object/volume/task-storage.ts'
import {
  describeVolume,
  isDirectoryName,
  sharedVolumesLabel,
} from '../../core/object/volume/volume.ts'
import { locationOf } from '../../core/spec/aliased-writers.ts'
import { serviceKeyOf } from '../../core/spec/writers.ts'
import type { LocatedData } from '../containers/data-writers.ts'
import { type ClusterRequestContext, isRestricted } from './cluster-context.ts'
import { locateOn } from './skep/data-places.ts'
import { answerMsMax } from './skep/placement.ts'

/** Unlike the project's label, this label is neither on tasks nor on images that Compose has built. */
const directoryLabel = `${composeProjectLabel}.working_dir`

export interface ServiceWrite {
  readonly spec: ServiceSpec
  readonly mount: Mount
  /** The name of a volume, or a clean host path. */
  readonly source: string
}

interface ComposeWrite {
  readonly containerId: string
  readonly service: string
  readonly project: string
  readonly directory: string
  readonly source: string
}

/**
 * Throws `failed-precondition` if a stack's service would begin to write to a volume or a project
 * directory that a running Compose container writes to.
 */
export async function checkComposeWriters(
  call: ClusterRequestContext,
  node: Node,
  writes: readonly ServiceWrite[],
): Promise<void> {
  const others = await listComposeWrites(call, node)
  if (others.length === 0) return
  const locate = ({ spec, source }: ServiceWrite): string => locationOf(spec.task, source)
  const found = await locateOn(call, node.id, writes.map(locate).filter(isDirectoryName))
  for (const other of others) {
    const write = writes.find(
      (each) => isConflict(each, other) || isAlias(each, other, found.get(locate(each))),
    )
    if (write !== undefined) throw refusal(call, write, { node, project: other.project })
  }
}

/** Reports whether the project writes to the same directory under another name. */
function isAlias(
  { spec }: ServiceWrite,
  other: ComposeWrite,
  found: LocatedData | undefined,
): boolean {
  const writer = found?.writers.find(
    ({ containerId, source }) => containerId === other.containerId && source === other.source,
  )
  if (writer === undefined) return false
  if (writer.isMoved || other.project === spec.labels[namespaceLabel]) return true
  return isWithin(other.source, other.directory) && serviceKeyOf(spec) === `_${other.service}`
}

/** Returns the command that removes a project's containers and networks, but not its volumes. */
export function composeDownCommand(project: string): string {
  return `docker compose -p ${shellWord(project)} down`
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
  const { Id, Labels, Mounts } = record(container)
  const labels = texts(Labels)
  if (labels['com.docker.swarm.task.id'] !== undefined) return []
  const { [composeProjectLabel]: project = '', [directoryLabel]: directory = '' } = labels
  return list(Mounts).flatMap((mount) => {
    const { Type, Name, Source, RW } = record(mount)
    const source = Type === 'bind' ? cleanPath(text(Source)) : text(Name)
    const isData = RW === true && source !== '' && !isSystemPath(source)
    return isData
      ? {
          containerId: text(Id),
          service: labels[composeServiceLabel] ?? '',
          project,
          directory,
          source,
        }
      : []
  })
}

function refusal(
  call: ClusterRequestContext,
  { spec, source }: ServiceWrite,
  { node, project }: { readonly node: Node; readonly project: string },
): CodedError {
  const [writer, remedy] = isRestricted(call)
    ? ['a Compose project', 'ask an administrator to stop that project']
    : [
        `the Compose project ${project}`,
        `run "${composeDownCommand(project)}" on that node, where "agent node exec ${node.id}" opens a shell`,
      ]
  return new CodedError(
    'failed-precondition',
    `${writer} is still writing to ${describeVolume(source)} on ${nodeName(node)}, and service ${spec.name} could corrupt the data as a second writer; ${remedy}, or set the service label ${sharedVolumesLabel}=true if both may write at the same time`,
  )
}
