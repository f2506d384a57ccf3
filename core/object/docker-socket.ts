// Decides what a bind mount of Docker's socket means. Under Swarm, that socket is the cluster's API, so
// the node mounts the agent's socket in its place. Without Docker, it also replaces Docker's volume
// directory. The spec keeps the paths that the user wrote, and needs the grants for those paths.
//
//   label skep.docker-socket   Compose's rules   created by   the container gets
//   cluster                                                   the agent's socket
//   engine                                                    the path on the node
//   none                       yes                            the path on the node
//   none                       no                a release    the path on the node
//   none                       no                             the agent's socket

import { supports } from './agent-capability.ts'
import type { Node } from './node.ts'
import type { Mount, Service, ServiceSpec, TaskSpec } from './service.ts'
import { hasComposeRules } from './stack.ts'
import type { Task } from './task.ts'
import { cleanPath, isDockerSocket } from './volume/task-storage.ts'

export const dockerSocketLabel = 'skep.docker-socket'
export const dockerDirectory = '/var/lib/docker'
export const dockerVolumesDirectory = `${dockerDirectory}/volumes`

export type DockerPath = 'socket' | 'volumes'

/** Returns which of Docker's paths a host path is, if any. */
export function dockerPathAt(path: string): DockerPath | undefined {
  const clean = cleanPath(path)
  if (isDockerSocket(clean)) return 'socket'
  return clean === dockerVolumesDirectory ? 'volumes' : undefined
}

/** Reports whether the task mounts the given path of Docker, or by default either path. */
export function mountsDockerPath({ container }: TaskSpec, wanted?: DockerPath): boolean {
  return (container.mounts ?? []).some((mount) => {
    const path = dockerPathOf(mount)
    return path !== undefined && path === (wanted ?? path)
  })
}

export function dockerPathOf({ type, source = '' }: Mount): DockerPath | undefined {
  return type === 'bind' ? dockerPathAt(source) : undefined
}

/** Returns the field `hasClusterSocket` for a new task of the service. */
export function socketOfTask(
  { spec, hasClusterDefault }: Pick<Service, 'spec' | 'hasClusterDefault'>,
  task: TaskSpec = spec.task,
): { readonly hasClusterSocket?: true } {
  const byDefault = hasClusterDefault === true && !hasComposeRules(spec.labels)
  const label = spec.labels[dockerSocketLabel] || (byDefault ? 'cluster' : 'engine')
  return label === 'cluster' && mountsDockerPath(task) ? { hasClusterSocket: true } : {}
}

/**
 * Returns the field `hasClusterDefault` for a service that gets this spec. `earlier` is the service
 * itself or the service that it copies. A mount that a release has accepted keeps its meaning.
 */
export function socketDefaultAfter(
  earlier: Service | undefined,
  spec: ServiceSpec,
): Pick<Service, 'hasClusterDefault'> {
  if (earlier?.hasClusterDefault === true) return { hasClusterDefault: true }
  const isReleased = [earlier?.spec, earlier?.previousSpec].some(
    (each) => each !== undefined && mountsDockerPath(each.task),
  )
  return !isReleased && mountsDockerPath(spec.task) ? { hasClusterDefault: true } : {}
}

/** A released agent mounts the path on the node. Its task records that, also for after an upgrade. */
export function withSocketOn(node: Node, task: Task): Task {
  if (!task.hasClusterSocket || supports(node, 'cluster-socket')) return task
  const { hasClusterSocket: _, ...rest } = task
  return rest
}
