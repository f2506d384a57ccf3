// Finds the services of a Docker Swarm that still write to the data of new services, so that a deployment
// waits like an import (core/object/swarm-hold.ts). Only an engine that manages the Swarm can answer. In any
// case, each node also waits for Swarm's containers (agent/containers/docker/swarm-containers.ts).

import { CodedError } from '../../core/base/error.ts'
import { list, record, text } from '../../core/base/loose-json.ts'
import { namespaceLabel } from '../../core/object/name-scope.ts'
import { isOneOff } from '../../core/object/one-off.ts'
import type { ServiceSpec } from '../../core/object/service.ts'
import { type HeldData, swarmHoldLabel } from '../../core/object/swarm-hold.ts'
import { describeVolume } from '../../core/object/volume/volume.ts'
import { parseServiceSpec } from '../../core/spec/service-json.ts'
import { allHeldData, gainedData, isSameProgram, writtenData } from '../../core/spec/writers.ts'
import { formatNames } from '../../core/status/wording.ts'
import { type ClusterRequestContext, isRestricted, stackOf, unscoped } from './cluster-context.ts'
import { answerMsMax } from './skep/placement.ts'

interface Swarm {
  readonly swarmId: string
  readonly services: readonly { readonly id: string; readonly spec: ServiceSpec }[]
}

/** All of the data gets the same hold, because a service can wait for only one. */
export async function findSwarmWriters(
  call: ClusterRequestContext,
  created: readonly ServiceSpec[],
): Promise<{ readonly heldData: readonly HeldData[]; readonly warnings: readonly string[] }> {
  const held = unscoped(call.api).backend.stale().view.cluster()?.heldData ?? []
  const specs = created.filter((spec) => {
    const names = gainedData(spec, undefined)
    const isDecided = spec.labels[swarmHoldLabel] || held.some(({ name }) => names.includes(name))
    return names.length > 0 && !isDecided && !isOneOff(spec.labels)
  })
  const swarm = specs.length === 0 ? undefined : await readSwarm(call)
  const conflicts = (swarm?.services ?? []).flatMap(({ id, spec: other }) => {
    const isWritten = (name: string): boolean =>
      specs.some((spec) => writtenData(spec.task).includes(name) && isSuccessor(call, spec, other))
    const data = allHeldData(other).filter(isWritten)
    return data.length === 0 ? [] : { id, name: other.name, data }
  })
  if (swarm === undefined || conflicts.length === 0) return { heldData: [], warnings: [] }
  const hold = { swarmId: swarm.swarmId, services: conflicts.map(({ name, id }) => ({ name, id })) }
  const names = [...new Set(conflicts.flatMap(({ data }) => data))]
  const warning = `Docker Swarm still writes to ${formatNames(names.map(describeVolume))}. The new tasks that use this data wait until you remove ${formatNames(conflicts.map(({ name }) => name))} from Swarm.`
  return { heldData: names.map((name) => ({ name, hold })), warnings: [warning] }
}

/** Unrelated programs may share a directory. The role `deploy` learns nothing about other stacks. */
function isSuccessor(call: ClusterRequestContext, spec: ServiceSpec, other: ServiceSpec): boolean {
  const stack = stackOf(call) ?? spec.labels[namespaceLabel]
  if (stack !== undefined && stack === other.labels[namespaceLabel]) return true
  return !isRestricted(call) && (spec.name === other.name || isSameProgram(spec, other))
}

async function readSwarm({ api, signal }: ClusterRequestContext): Promise<Swarm | undefined> {
  const get = async (path: string): Promise<unknown> =>
    (await api.engine.json({ signal }, { path, timeoutMs: answerMsMax })).json
  try {
    const swarmId = api.engine.socketPath && text(record(await get('/swarm'))['ID'])
    if (!swarmId) return undefined
    return { swarmId, services: list(await get('/services')).map(parseService) }
  } catch (error) {
    signal.throwIfAborted()
    if (error instanceof CodedError) return undefined
    throw error
  }
}

/** Reads only the fields that matter here, because Skep may not support the others. */
function parseService(json: unknown): Swarm['services'][number] {
  const { Name, Labels, Mode, TaskTemplate } = record(record(json)['Spec'])
  const { Image, Command, Args, Mounts } = record(record(TaskTemplate)['ContainerSpec'])
  const mounts = list(Mounts)
    .map(record)
    .filter(({ Type }) => Type === 'bind' || Type === 'volume')
    .map(({ Type, Source, Target, ReadOnly }) => ({ Type, Source, Target, ReadOnly }))
  const ContainerSpec = { Image, Command, Args, Mounts: mounts }
  const spec = parseServiceSpec({ Name, Labels, Mode, TaskTemplate: { ContainerSpec } })
  return { id: text(record(json)['ID']), spec }
}
