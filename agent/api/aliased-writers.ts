// Keeps a service from writing to a directory that its project already uses under another name.

import { CodedError } from '../../core/base/error.ts'
import { setOf } from '../../core/base/maps.ts'
import { namespaceLabel } from '../../core/object/name-scope.ts'
import { type Node, nodeName } from '../../core/object/node.ts'
import { isOneOff } from '../../core/object/one-off.ts'
import type { ServiceSpec } from '../../core/object/service.ts'
import { describeVolume, isDirectoryName } from '../../core/object/volume/volume.ts'
import { isAllowedOn, trialTask } from '../../core/schedule/placement-check.ts'
import {
  isSameProject,
  locationOf,
  mayBeSameProject,
  type NamedWrite,
} from '../../core/spec/aliased-writers.ts'
import { allHeldData, sharingAdvice } from '../../core/spec/writers.ts'
import { type ClusterRequestContext, isRestricted, unscoped } from './cluster-context.ts'
import type { ServiceWrite } from './compose-writers.ts'
import { mapPaced } from './http/paced.ts'
import { locateOn } from './skep/data-places.ts'

interface Question {
  readonly node: Node
  /** The data to which services of one stack would begin to write on the node. */
  readonly writes: readonly ServiceWrite[]
  readonly orphans: readonly string[]
}

const stackOfSpec = ({ labels }: NamedWrite['spec']): string | undefined => labels[namespaceLabel]
const locate = ({ spec, source }: NamedWrite): string => locationOf(spec.task, source)

/** Throws `conflict` if another stack of the project, or a renamed service, holds one of the directories. */
export async function checkAliasedWriters(
  call: ClusterRequestContext,
  question: Question,
): Promise<void> {
  const { node } = question
  const writes = question.writes.filter(({ spec }) => !isOneOff(spec.labels))
  const held = await findHeld(call, { ...question, writes })
  const locations = [...writes, ...held].map(locate)
  if (held.length === 0 || !locations.some(isDirectoryName)) return
  const found = await locateOn(call, node.id, locations)
  await mapPaced(call, writes, (write) => {
    const { place, writers = [] } = found.get(locate(write)) ?? {}
    for (const other of place === undefined ? [] : held) {
      // The leader judges sharing under one name.
      if (other.source === write.source) continue
      const isMoved = writers.some(
        (each) =>
          each.isMoved && each.serviceName === other.spec.name && each.source === other.source,
      )
      if (!isMoved && found.get(locate(other))?.place !== place) continue
      const isOrphan = stackOfSpec(other.spec) === stackOfSpec(write.spec)
      if (isOrphan || isSameProject(write, other, { isMoved, isNew: true }))
        throw refusal(call, write, { other, node })
    }
  })
}

/** Returns the data of the services with which the new writers must not share a directory. */
async function findHeld(
  call: ClusterRequestContext,
  { node, writes, orphans }: Question,
): Promise<readonly NamedWrite[]> {
  const specs = [...new Set(writes.map(({ spec }) => spec))]
  const isRival = (other: ServiceSpec): boolean =>
    specs.some((spec) =>
      stackOfSpec(spec) === stackOfSpec(other)
        ? setOf(orphans).has(other.name)
        : stackOfSpec(other) !== undefined && mayBeSameProject(spec, other),
    )
  const { view } = unscoped(call.api).backend.stale()
  const held = await mapPaced(call, view.all('service'), ({ spec }) => {
    const sources = allHeldData(spec)
    const isRelevant = sources.length > 0 && isRival(spec) && isAllowedOn(node, trialTask(spec))
    return isRelevant ? sources.map((source) => ({ spec, source })) : []
  })
  return held.flat()
}

function refusal(
  call: ClusterRequestContext,
  { spec, source }: NamedWrite,
  { other, node }: { readonly other: NamedWrite; readonly node: Node },
): CodedError {
  const stack = stackOfSpec(other.spec)
  const user = `service ${other.spec.name} already uses it under the name ${other.source}`
  const elsewhere = isRestricted(call)
    ? 'another stack already uses it under another name. Ask an administrator to remove that stack'
    : `${user}. Deploy the project with "agent stack deploy ${stack}", or first run "agent stack rm ${stack}", which keeps the data`
  const orphan = `${user}. That service is no longer in the files, so deploy with --prune`
  return new CodedError(
    'conflict',
    `service ${spec.name} could corrupt ${describeVolume(source)} on ${nodeName(node)} as a second writer, because ${stack === stackOfSpec(spec) ? orphan : elsewhere}. ${sharingAdvice}`,
  )
}
