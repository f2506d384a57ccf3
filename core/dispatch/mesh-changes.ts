// Computes the changes of the routing mesh (mesh.ts) from the cluster's objects. Only managers load
// this file.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId, ServiceId, TaskId } from '../base/id.ts'
import { supports } from '../object/agent-capability.ts'
import { trustedNodesOf } from '../object/cluster.ts'
import { ingressOverrides } from '../object/ingress-labels.ts'
import { nodeNetworkOf } from '../object/network.ts'
import { isCutOff, type Node } from '../object/node.ts'
import { isHostMode, type PortConfig, type Service } from '../object/service.ts'
import { isUp, soleListeningPort, type Task } from '../object/task.ts'
import { mayAffectHosts } from '../proxy-labels/foreign-routes.ts'
import { traefikContainer } from '../proxy-labels/traefik-arguments.ts'
import { isTrusted } from '../spec/constraint.ts'
import { isInScope, scopeOf } from '../spec/serving-nodes.ts'
import { authPortsOf, touchedAuthServices } from '../store/auth-services.ts'
import { type Applied, earlierNodes } from '../store/change.ts'
import { routesOfService } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import {
  isNoMeshChange,
  listeningPort,
  type MeshChange,
  type MeshNode,
  type MeshServiceChange,
  type MeshTask,
  noMeshChange,
  type TrustedIds,
} from './mesh.ts'
import { hostsOf } from './node-hosts.ts'

/** Returns the whole mesh as one change. Pass it through `meshOn` before it is sent. */
export function completeMesh(view: View): MeshChange {
  const services = view.all('service').flatMap((service) => {
    const facts = factsOf(view, service)
    return facts === undefined ? [] : [completeService(view, facts)]
  })
  const trustedIds = trustedIdsOf(view)
  const mesh = { services, removedServices: [], nodes: nodesOf(view, services) }
  return trustedIds === 'all' ? mesh : { ...mesh, trustedIds }
}

function trustedIdsOf(view: View): TrustedIds {
  if (trustedNodesOf(view.cluster()?.spec) === undefined) return 'all'
  return view.all('node').flatMap((node) => (isTrusted(node) ? node.id : []))
}

/** Returns the change without the services that the node does not serve. */
export function meshOn(view: View, change: MeshChange, nodeId: NodeId): MeshChange {
  const node = view.get('node', nodeId)
  const isCentral = node === undefined || isTrusted(node)
  const services = change.services.filter(({ id, policy }) => {
    if (isCentral && policy.scope !== 'node') return true
    const spec = view.get('service', id)?.spec
    return spec === undefined ? isCentral : isInScope(scopeOf(spec), node)
  })
  if (isCentral)
    return services.length === change.services.length ? change : { ...change, services }
  const isOwn = (task: MeshTask): boolean => task.nodeId === nodeId
  return {
    ...change,
    services: services.map((each) => ({ ...each, tasks: each.tasks.filter(isOwn) })),
    nodes: [],
  }
}

/**
 * Returns the mesh change of each node that the applied changes concern. `view` must already include
 * the applied changes.
 */
export function meshChanges(
  view: View,
  applied: readonly Applied[],
): ReadonlyMap<NodeId, MeshChange> {
  const common = commonChange(view, applied)
  const earlier = earlierNodes(applied)
  const ids = common === noMeshChange ? earlier.keys() : view.all('node').map(({ id }) => id)
  const changes = new Map<NodeId, MeshChange>()
  for (const id of ids) {
    const crossed = earlier.has(id)
      ? crossedScopes(view, earlier.get(id), view.get('node', id))
      : []
    const all =
      crossed.length === 0
        ? common
        : {
            ...common,
            services: [...common.services, ...crossed],
            nodes: [...common.nodes, ...nodesOf(view, crossed)],
          }
    const own = meshOn(view, all, id)
    if (own !== all) {
      const kept = new Set(own.services.map((each) => each.id))
      const left = all.services.filter((each) => each.isComplete && !kept.has(each.id))
      const change = {
        ...own,
        removedServices: [...own.removedServices, ...left.map((each) => each.id)],
      }
      if (!isNoMeshChange(change)) changes.set(id, change)
    } else if (own !== noMeshChange) changes.set(id, own)
  }
  return changes
}

/** Returns the services whose scope a changed node has entered or left, or all if its trust has changed. */
function crossedScopes(
  view: View,
  was: Node | undefined,
  is: Node | undefined,
): readonly MeshServiceChange[] {
  const isSame =
    was?.status.address === is?.status.address &&
    was?.trustedNodes === is?.trustedNodes &&
    equal([was?.spec, was?.description], [is?.spec, is?.description])
  const isTrustNew = was !== undefined && is !== undefined && isTrusted(was) !== isTrusted(is)
  return (isSame ? [] : view.all('service')).flatMap((service) => {
    const scope = scopeOf(service.spec)
    const facts =
      isInScope(scope, was) === isInScope(scope, is) && !isTrustNew
        ? undefined
        : factsOf(view, service)
    return facts === undefined ? [] : [completeService(view, facts)]
  })
}

function commonChange(view: View, applied: readonly Applied[]): MeshChange {
  const whole = new Set(touchedAuthServices(view, applied))
  const touched = new Map<TaskId, ServiceId>()
  const reread = rereadServices(view, applied)
  for (const { before, after } of [...applied, ...(reread ?? [])]) {
    const object = after ?? before
    if (object?.kind === 'service') {
      const [was, is] = [before, after].map((each) => {
        const facts = factsOf(view, each)
        return facts && each?.kind === 'service' && [facts, scopeOf(each.spec)]
      })
      if (reread !== undefined || !equal(was, is)) whole.add(object.id)
    } else if (object?.kind === 'task') {
      if (taskKey(before) !== taskKey(after)) touched.set(object.id, object.serviceId)
    } else if (object?.kind === 'node') {
      const [was, is] = [nodeOf(before), nodeOf(after)]
      const hasMoved = was === undefined || is === undefined || !equal(meshNode(was), meshNode(is))
      if (!hasMoved && was.status.state === is.status.state && is.status.state !== 'down') continue
      for (const task of view.tasksOfNode(object.id)) touched.set(task.id, task.serviceId)
    }
  }
  const byService = Map.groupBy(touched.keys(), (id) => touched.get(id))
  const services: MeshServiceChange[] = []
  for (const id of new Set([...whole, ...byService.keys()])) {
    const facts = factsOf(view, id === undefined ? undefined : view.get('service', id))
    if (facts === undefined) continue
    if (whole.has(facts.id)) services.push(completeService(view, facts))
    else if (facts.policy.scope !== 'node') {
      const changed = (byService.get(id) ?? []).map((task) => view.get('task', task) ?? task)
      services.push({
        ...facts,
        isComplete: false,
        tasks: changed.flatMap((task) => (isServingTask(view, task) ? [meshTask(task)] : [])),
        removedTasks: changed.flatMap((task) =>
          isServingTask(view, task) ? [] : [typeof task === 'string' ? task : task.id],
        ),
      })
    }
  }
  const change = {
    services,
    removedServices: [...whole].filter(
      (id) => factsOf(view, view.get('service', id)) === undefined,
    ),
    nodes: nodesOf(view, services),
    ...(applied.some(({ before, after }) => isListed(before) !== isListed(after)) && {
      trustedIds: trustedIdsOf(view),
    }),
  }
  return isNoMeshChange(change) ? noMeshChange : change
}

/** Reports whether the object is a node that `trustedIds` names. */
function isListed(object: Applied['before']): boolean {
  return object?.kind === 'node' && object.trustedNodes !== undefined && isTrusted(object)
}

/** Returns the nodes that run the tasks of these services. */
function nodesOf(view: View, services: readonly MeshServiceChange[]): readonly MeshNode[] {
  const ids = new Set(services.flatMap(({ tasks }) => tasks.map(({ nodeId }) => nodeId)))
  return [...ids].flatMap((id) => {
    const node = view.get('node', id)
    return node === undefined ? [] : [meshNode(node)]
  })
}

function completeService(view: View, facts: ServiceFacts): MeshServiceChange {
  const shared = facts.policy.scope === 'node' ? [] : view.tasksOfService(facts.id)
  const tasks = shared.flatMap((task) => (isServingTask(view, task) ? [meshTask(task)] : []))
  return { ...facts, isComplete: true, tasks, removedTasks: [] }
}

function ingressPorts({ endpoint }: Service): readonly PortConfig[] {
  return endpoint.ports.filter((port) => !isHostMode(port) && (port.publishedPort ?? 0) > 0)
}

type AssignedTask = Task & { readonly nodeId: NodeId }

/**
 * Reports whether a task should receive traffic. It must be running, healthy, not shutting down,
 * and not cut off.
 */
function isServingTask(view: View, task: Task | TaskId): task is AssignedTask {
  if (typeof task === 'string' || task.nodeId === undefined || !isUp(task)) return false
  return !isCutOff(view.get('node', task.nodeId), task.id)
}

function meshTask(task: AssignedTask): MeshTask {
  const port = soleListeningPort(task)
  return { id: task.id, nodeId: task.nodeId, ...defined({ port }) }
}

/**
 * Returns a string for comparisons, which changes whenever the task's entry in the routing mesh
 * changes. The string does not depend on the state of the task's node.
 */
function taskKey(object: Applied['before']): string | undefined {
  if (object?.kind !== 'task' || !isUp(object)) return undefined
  return `${object.nodeId} ${soleListeningPort(object)}`
}

type ServiceFacts = Pick<MeshServiceChange, 'id' | 'name' | 'ports' | 'routePorts' | 'policy'>

/**
 * Returns the service's fields that the routing mesh needs, or undefined if the service has no
 * ingress port and receives no requests from the proxy.
 */
function factsOf(view: View, object: Applied['before']): ServiceFacts | undefined {
  if (object?.kind !== 'service') return undefined
  const ports = ingressPorts(object)
  const routes = routesOfService(view, object)
  const authPorts = authPortsOf(view, object)
  if (ports.length + routes.length + authPorts.length === 0) return undefined
  const routePorts = [...new Set([...routes.map(({ port = listeningPort }) => port), ...authPorts])]
  return {
    id: object.id,
    name: object.spec.name,
    ports,
    ...(routePorts.length === 0 ? {} : { routePorts }),
    policy: ingressOverrides(object.spec.labels),
  }
}

/**
 * Returns the services whose routes may have changed although the services themselves have not.
 * Each service is returned as a `before`/`after` pair in which `before` is undefined, as for a new
 * service.
 *
 * Routes from Traefik or Caddy labels depend on a cluster setting and on the labels of all
 * services. Returns undefined if neither that setting nor those labels have changed.
 */
function rereadServices(
  view: View,
  applied: readonly Applied[],
): readonly Pick<Applied, 'before' | 'after'>[] | undefined {
  const isRead = view.cluster()?.hostLabels !== undefined
  const basisOf = (object: Applied['before']): unknown => {
    if (object?.kind === 'cluster') return object.hostLabels
    if (!isRead || object?.kind !== 'service' || !mayAffectHosts(object.spec)) return undefined
    const { labels, task } = object.spec
    return [labels, nodeNetworkOf(task.networks), traefikContainer(object.spec)]
  }
  if (applied.every(({ before, after }) => equal(basisOf(before), basisOf(after)))) return undefined
  return view.servicesWithHosts().map((after) => ({ before: undefined, after }))
}

function nodeOf(object: Applied['before']): Node | undefined {
  return object?.kind === 'node' ? object : undefined
}

export function meshNode(node: Node): MeshNode {
  const listenPort = node.description?.listenPort
  const hosts = listenPort === undefined ? [] : hostsOf(node)
  return {
    id: node.id,
    addresses: hosts.map((host) =>
      host.includes(':') ? `[${host}]:${listenPort}` : `${host}:${listenPort}`,
    ),
    ...(supports(node, 'domains') ? {} : { knowsNoHosts: true }),
  }
}
