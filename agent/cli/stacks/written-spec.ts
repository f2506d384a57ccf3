// Removes what the leader adds to a service's spec, so that it can be compared with a Compose file.

import { isReplicaMount } from '../../../core/object/volume/replica-volumes.ts'
import { writtenLabels } from '../../../core/spec/lifted-labels.ts'
import type { ServiceJson } from '../api-json.ts'

/** Returns the spec without lifted labels, and without the mounts for the image's VOLUME paths. */
export function writtenSpec(spec: ServiceJson['Spec']): object {
  const { Name = '', Labels, TaskTemplate } = spec ?? {}
  const Mounts = (TaskTemplate?.ContainerSpec?.Mounts ?? []).filter(
    ({ Source: source = '', Target: target = '', VolumeOptions }) =>
      VolumeOptions !== undefined || !isReplicaMount(Name, { source, target }),
  )
  return {
    ...spec,
    Labels: writtenLabels(Labels ?? {}),
    TaskTemplate: { ...TaskTemplate, ContainerSpec: { ...TaskTemplate?.ContainerSpec, Mounts } },
  }
}
