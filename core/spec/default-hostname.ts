// Gives each replica a stable hostname under Compose's rules. Compose restarts the same container, whereas
// Skep creates another one, and programs such as RabbitMQ find their data by the hostname.
//
//   shop_db  -->  shop-db-f6195110-{{.Task.Slot}}
//
// The planner adds the hostname when it creates a service, and later specs inherit it. A service that an
// earlier release has deployed therefore keeps its tasks.

import { hashName } from '../base/name-hash.ts'
import { namespacesLabel, networkOwnerOf } from '../object/host-access.ts'
import { nodeNetworkOf } from '../object/network.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { type ContainerSpec, isJob, type ServiceSpec } from '../object/service.ts'
import { hasComposeRules } from '../object/stack.ts'
import { cleanPath } from '../object/volume/task-storage.ts'
import { withContainer } from './same-service.ts'

/** A DNS label has 63 characters. The hash needs 9, and the slot of a global service, a node's ID, needs 26. */
const nameCharactersMax = 28

/** Returns the spec that a deployment sends in place of the running one, if there is any. */
export function withDefaultHostname(
  spec: ServiceSpec,
  running: ServiceSpec | undefined,
): ServiceSpec {
  const isDue = (each: ServiceSpec): boolean =>
    allowsDefault(each) && !namesEngine(each.task.container)
  return isDue(spec) && (running === undefined || !isDue(running))
    ? withContainer(spec, { hostname: defaultHostname(spec) })
    : withInheritedHostname(spec, running)
}

/** Keeps the running service's default hostname in a spec that has no hostname. */
export function withInheritedHostname(
  spec: ServiceSpec,
  running: ServiceSpec | undefined,
): ServiceSpec {
  return running !== undefined && hasDefaultHostname(running) && allowsDefault(spec)
    ? withContainer(spec, { hostname: defaultHostname(running) })
    : spec
}

export function hasDefaultHostname(spec: ServiceSpec): boolean {
  const { hostname } = spec.task.container
  return hostname !== undefined && hostname === defaultHostname(spec)
}

/** Warns if a deployment takes the default hostname away, and sets no other. */
export function lostHostnameWarnings(
  spec: ServiceSpec,
  running: ServiceSpec | undefined,
): readonly string[] {
  if (running === undefined || !hasDefaultHostname(running) || spec.task.container.hostname)
    return []
  return [
    `Service ${spec.name} loses its default hostname ${defaultHostname(running)} with its new settings. If its program finds its data by the hostname, set "hostname" in the file, or undo the change.`,
  ]
}

/**
 * The result must never change, because users' data is stored under it. The hash keeps "a_b" apart from
 * "a-b", and from the names that users choose.
 */
function defaultHostname({ name, labels }: ServiceSpec): string {
  const words =
    name
      .toLowerCase()
      .slice(0, nameCharactersMax)
      .match(/[a-z\d]+/g) ?? []
  // Each node has its own instance of such a stack, whose data may pass to a node with another ID.
  const slot = isOnEachNode(labels) ? '1' : '{{.Task.Slot}}'
  return [...words, hashName(name), slot].join('-')
}

function allowsDefault({ labels, mode, task: { container, networks } }: ServiceSpec): boolean {
  if (!hasComposeRules(labels) || isJob(mode) || container.hostname) return false
  const isShared =
    nodeNetworkOf(networks) === 'host' ||
    networkOwnerOf(labels) !== undefined ||
    labels[namespacesLabel]?.includes('uts:host') === true
  return !isShared && !mountsEngine(container)
}

/** Clients of Docker's API find their own container by the hostname, which must then be its ID. */
function mountsEngine({ mounts = [] }: ContainerSpec): boolean {
  return mounts.some(
    ({ type, source = '', target }) =>
      [source, target].some((path) => path.endsWith('/docker.sock')) ||
      (type === 'bind' && ['/run', '/var/run'].includes(cleanPath(source))),
  )
}

/** Recognizes the clients of a socket proxy. This is a guess, so it never takes a hostname away. */
function namesEngine({ env = [], command = [], args = [] }: ContainerSpec): boolean {
  return [...env, ...command, ...args].some((text) =>
    /^DOCKER_HOST=.|:237[56]\b|providers[._]docker[._]endpoint/i.test(text),
  )
}
