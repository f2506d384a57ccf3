// Limits a view to what the role `deploy` may see: the nodes, the objects of one stack, and the
// objects that the stack's grants name. A kind without a rule is hidden.

import { plainPath } from '../../../core/command/access/grants.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import { versionLabel } from '../../../core/object/secret.ts'
import { belongsTo } from '../../../core/object/stack.ts'
import type { View } from '../../../core/store/view.ts'

export function stackView(view: View, stack: string): View {
  const isShown = (object: ClusterObject): boolean => isVisible(view, stack, object)
  const maybe = <T extends ClusterObject>(object: T | undefined): T | undefined =>
    object !== undefined && isShown(object) ? object : undefined
  // Caches are keyed by these tokens, and must not mix this view's results with those of others.
  const fresh = (): object => ({})
  return {
    get: (kind, id) => maybe(view.get(kind, id)),
    all: (kind) => view.all(kind).filter(isShown),
    named: (kind, name) => maybe(view.named(kind, name)),
    tasksOfService: (id) => view.tasksOfService(id).filter(isShown),
    tasksOfNetwork: (id) => view.tasksOfNetwork(id).filter(isShown),
    tasksOfNode: (id) => view.tasksOfNode(id).filter(isShown),
    tasksOfContainer: (id) => view.tasksOfContainer(id).filter(isShown),
    turnOfNode: (id) => view.turnOfNode(id).map(fresh),
    pendingTasks: () => view.pendingTasks().filter(isShown),
    waitingServices: (wait) =>
      view.waitingServices(wait).filter((id) => view.tasksOfService(id).some(isShown)),
    nodesNamed: (name) => view.nodesNamed(name).filter(isShown),
    secretsNamed: (name) => view.secretsNamed(name).filter(isShown),
    groupsOfNode: (id) => view.groupsOfNode(id).filter(isShown),
    nodesWithoutTap: () => view.nodesWithoutTap().filter(isShown),
    spreadGroups: () => view.spreadGroups().filter(isShown),
    servicesWithHosts: () => view.servicesWithHosts().filter(isShown),
    turnOfHosts: () => view.turnOfHosts().map(fresh),
    cluster: () => view.cluster(),
    count: (kind) => view.all(kind).filter(isShown).length,
  }
}

function isVisible(view: View, stack: string, object: ClusterObject): boolean {
  const isGranted = (...grants: readonly string[]): boolean => hasAny(view, stack, grants)
  switch (object.kind) {
    case 'cluster':
    case 'node':
      return true
    case 'stack':
      return object.name === stack
    case 'service':
      return belongsTo(object.spec, stack)
    case 'task': {
      const former = { name: object.serviceName, labels: object.serviceLabels }
      return belongsTo(view.get('service', object.serviceId)?.spec ?? former, stack)
    }
    case 'network':
    case 'config':
      return belongsTo(object.spec, stack) || isGranted(`${object.kind}:${object.spec.name}`)
    case 'secret': {
      const { name, labels } = object.spec
      const asHostSecret = `host-secret:${labels[versionLabel] ?? name}`
      return (
        belongsTo(object.spec, stack) ||
        isGranted(`secret:${name}`, `host-secret:${name}`, asHostSecret)
      )
    }
    case 'volume':
      return maySeeStorage(view, stack, object.name)
    case 'volume-group':
      return object.names.every((name) => maySeeStorage(view, stack, name))
    default:
      return false
  }
}

/** Reports whether the stack may learn anything about a volume, or about a path of a node. */
export function maySeeStorage(view: View, stack: string, name: string): boolean {
  const grants = name.startsWith('/')
    ? ['bind', 'bind-ro', 'device'].map((kind) => `${kind}:${plainPath(name)}`)
    : [`volume:${name}`, `volume-ro:${name}`]
  return name.startsWith(`${stack}_`) || hasAny(view, stack, grants)
}

function hasAny(view: View, stack: string, grants: readonly string[]): boolean {
  return view.get('stack', stack)?.grants.some((grant) => grants.includes(grant)) === true
}
