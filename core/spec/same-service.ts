// Decides whether two service specs mean the same, and converts a stored spec to its written form,
// which is the form that a stack's files produce and that a revision stores.

import { equal } from '../base/equal.ts'
import { asId, type NetworkId } from '../base/id.ts'
import { fullUpdate } from '../object/defaults.ts'
import { isServiceSetting } from '../object/label-families.ts'
import type { ContainerSpec, ServiceSpec } from '../object/service.ts'
import { isImpliedMount, keepsImageVolumes } from '../object/volume/replica-volumes.ts'
import { writtenLabels } from './lifted-labels.ts'
import { isSamePorts, isSameTask } from './same-task.ts'

/** Reports whether two specs differ only in the order of lists and in defaults. */
export function isSameService(a: ServiceSpec, b: ServiceSpec): boolean {
  const settings = ({ name, labels, mode, update, rollback, endpoint }: ServiceSpec): unknown => [
    [name, labels, mode],
    [fullUpdate(update), fullUpdate(rollback), endpoint?.mode ?? 'vip'],
  ]
  return (
    equal(settings(a), settings(b)) &&
    isSamePorts(a.endpoint?.ports ?? [], b.endpoint?.ports ?? []) &&
    isSameTask(a.task, b.task) &&
    equal(innerSettings(a), innerSettings(b))
  )
}

/** These labels of the container and its volumes change the service, although they change no task. */
function innerSettings({ task: { container } }: ServiceSpec): readonly string[] {
  const places = (container.mounts ?? []).map(({ target, volume }) => ({
    target,
    labels: volume?.labels,
  }))
  return [{ target: '', labels: container.labels }, ...places]
    .flatMap(({ target, labels = {} }) =>
      Object.entries(labels).flatMap(([label, value]) =>
        isServiceSetting(label) ? `${target} ${label}=${value}` : [],
      ),
    )
    .sort()
}

/**
 * Returns the spec with the names of its networks, and without what depends on the service's past:
 * lifted labels, the mounts for the image's VOLUME paths, and the counter of forced updates.
 */
export function writtenSpec(
  spec: ServiceSpec,
  networkName: (id: string) => string | undefined,
): ServiceSpec {
  const { mounts: all = [], ...rest } = spec.task.container
  const mounts = all.filter((each) => !keepsImageVolumes(spec) || !isImpliedMount(spec.name, each))
  const container = mounts.length === 0 ? rest : { ...rest, mounts }
  const task = { ...spec.task, container, forceUpdate: 0 }
  return withNetworks({ ...spec, labels: writtenLabels(spec.labels), task }, networkName)
}

/** Replaces each network of the spec for which `replace` has a result. */
export function withNetworks(
  spec: ServiceSpec,
  replace: (target: string) => string | undefined,
): ServiceSpec {
  const networks = spec.task.networks.map((each) => ({
    ...each,
    target: asId<NetworkId>(replace(each.target) ?? each.target),
  }))
  return { ...spec, task: { ...spec.task, networks } }
}

export function withContainer(spec: ServiceSpec, fields: Partial<ContainerSpec>): ServiceSpec {
  return { ...spec, task: { ...spec.task, container: { ...spec.task.container, ...fields } } }
}
