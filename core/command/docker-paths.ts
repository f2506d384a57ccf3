// Warns about a service that expects Docker's socket or Docker's files where it does not get them.

import {
  dockerDirectory,
  dockerPathOf,
  dockerSocketLabel,
  dockerVolumesDirectory,
  socketDefaultAfter,
  socketOfTask,
} from '../object/docker-socket.ts'
import { nodeName } from '../object/node.ts'
import type { Mount, ServiceSpec } from '../object/service.ts'
import { cleanPath, isWithin } from '../object/volume/task-storage.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { View } from '../store/view.ts'

export function dockerPathWarnings(view: View, spec: ServiceSpec): readonly string[] {
  const { name, labels, task } = spec
  const mounts = task.container.mounts ?? []
  const isIgnored = Boolean(labels[dockerSocketLabel]) && !mounts.some(dockerPathOf)
  return [
    ...(isIgnored
      ? [
          `The label ${dockerSocketLabel} has no effect, because service ${name} mounts neither /var/run/docker.sock nor ${dockerVolumesDirectory}. A mount of a whole directory such as /var/run is never changed.`,
        ]
      : []),
    ...mounts
      .filter(
        ({ type, source = '' }) => type === 'bind' && isWithin(cleanPath(source), dockerDirectory),
      )
      .flatMap((mount) => directoryWarning(view, spec, mount) ?? []),
  ]
}

function directoryWarning(view: View, spec: ServiceSpec, mount: Mount): string | undefined {
  const isVolumes = dockerPathOf(mount) === 'volumes'
  const service = { spec, ...socketDefaultAfter(view.named('service', spec.name), spec) }
  if (isVolumes && socketOfTask(service).hasClusterSocket) return undefined
  const constraints = parseConstraints(spec.task.placement?.constraints ?? [])
  const node = view
    .all('node')
    .find((each) => each.description?.runtime === 'embedded' && matchesNode(constraints, each))
  if (node === undefined) return undefined
  const remedy = isVolumes
    ? `Set the label ${dockerSocketLabel}=cluster to mount the volumes of the built-in runtime there.`
    : isWithin(cleanPath(mount.source ?? ''), dockerVolumesDirectory)
      ? 'Mount the volume by its name instead.'
      : "Use a collector that reads logs through /var/run/docker.sock, such as Alloy or Vector, and scrape the agent's metrics instead of cAdvisor's."
  return `Service ${spec.name} mounts ${mount.source}, but nodes without Docker, such as ${nodeName(node)}, keep no files there. ${remedy}`
}
